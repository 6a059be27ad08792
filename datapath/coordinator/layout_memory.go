package coordinator

import (
	"runtime"
	"sync/atomic"
)

// The coordinator's layout of an image has one extent for each run of one state, wherever its blocks lie. So it is
// small, unless holes and data alternate, or shared and unshared blocks. Its memory is measured, but not limited.
//
// Do not shrink a layout by marking its written blocks as shared again. Under random writes it shrinks by itself only
// once half of the blocks are unshared, so a large write set would stay on first writes for good.

var layoutMemory atomic.Int64

// LayoutMemory returns the bytes that the coordinators of this process use for the layouts of open images.
func LayoutMemory() int64 { return layoutMemory.Load() }

// accountLayout follows a change of the layout or of the grants. The caller holds mu.
func (im *image) accountLayout() {
	if im.accounted == nil {
		im.accounted = new(atomic.Int64) // subtracted when the image is freed, however it was closed
		runtime.AddCleanup(im, func(bytes *atomic.Int64) { layoutMemory.Add(-bytes.Load()) }, im.accounted)
	}
	bytes := im.layout.Memory() + im.table.Memory() + im.fork.spare.l.Memory() + im.load.left.l.Memory() +
		im.saver.Load().Memory()
	layoutMemory.Add(bytes - im.accounted.Swap(bytes))
}
