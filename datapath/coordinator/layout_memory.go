package coordinator

import (
	"cmp"
	"context"
	"errors"
	"runtime"
	"sync/atomic"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// The coordinator's layout of an image has one extent for each run of one state, wherever its blocks lie. So it is small,
// unless holes and data alternate, or shared and unshared blocks. The same holds for its record of the regions that other
// nodes have. When these outgrow layoutMemoryTarget, an image that still grows is compacted, by changes that exist anyway:
//
//   - All its written blocks count as shared again, as after a snapshot. The next write to each is a first write.
//   - If the record of the regions is the larger part, they are all recalled, and granted again on demand.
//
// Holes are never merged with data: moves, exports and GET LBA STATUS rely on them.

// layoutMemoryTarget is the memory, over all coordinators of the process, above which layouts are compacted.
const layoutMemoryTarget = 32 << 20

var layoutMemory atomic.Int64

// LayoutMemory returns the bytes that the coordinators of this process use for the layouts of open images.
func LayoutMemory() int64 { return layoutMemory.Load() }

// layoutAccount is an image's part of layoutMemory. image.mu guards it.
type layoutAccount struct {
	bytes      *atomic.Int64 // subtracted when the image is freed, however it was closed
	next       int64         // the size at which a compaction is tried again
	compacting bool
}

// accountLayout follows a change of the layout or of the grants. The caller holds mu.
func (im *image) accountLayout() {
	a := &im.account
	if a.bytes == nil {
		a.bytes = new(atomic.Int64)
		runtime.AddCleanup(im, func(bytes *atomic.Int64) { layoutMemory.Add(-bytes.Load()) }, a.bytes)
	}
	bytes := im.layout.Memory() + im.table.Memory() + im.fork.spare.l.Memory() + im.load.left.l.Memory()
	total := layoutMemory.Add(bytes - a.bytes.Swap(bytes))
	o := &im.c.opts
	a.next = min(a.next, o.nextCompaction(bytes))
	if bytes < max(a.next, o.minCompaction()) || a.compacting || len(im.holders) == 0 || total <= o.layoutTarget() {
		return
	}
	a.compacting = true
	im.c.term.background.Go(func() {
		ctx := im.c.term.ctx
		if err := im.compact(ctx); err != nil && ctx.Err() == nil && !errors.Is(err, ErrNotFound) {
			o.Log.Warn("layout not compacted", "image", im.name(), "err", err)
		}
		im.mu.Lock()
		defer im.mu.Unlock()
		a.next = o.nextCompaction(a.bytes.Load())
		a.compacting = false
	})
}

// nextCompaction returns the size to which an image must grow before another try, so that one which cannot be compacted
// is seldom examined.
func (o *Options) nextCompaction(bytes int64) int64 { return bytes + max(o.minCompaction(), bytes/4) }

// minCompaction returns the memory that a compaction must free to be worth its pause.
func (o *Options) minCompaction() int64 { return o.layoutTarget() / 32 }

func (o *Options) layoutTarget() int64 { return cmp.Or(o.layoutMemoryTarget, layoutMemoryTarget) }

// compact pauses the image's I/O briefly, if that frees enough.
func (im *image) compact(ctx context.Context) error {
	im.mu.Lock()
	l, grants, wide := im.layout, im.table.Memory(), im.fork.wide
	im.mu.Unlock()
	var merged int64
	if l.Bytes(layout.Shared) > 0 && !wide { // a wide image would spread again
		merged = l.Memory() - l.Share().Memory()
	}
	effect := effectShared
	switch least := im.c.opts.minCompaction(); {
	case grants >= max(merged, 4*least): // that costs the other nodes their read access too
		effect = effectNone
	case merged < least:
		return nil
	}
	im.awaitChanges(ctx) // all I/O would wait behind the compaction for a long change
	ctx, cancel := context.WithTimeout(ctx, maxQuiesce)
	defer cancel()
	return im.change(ctx, protocol.Everywhere, func() (mappingEffect, error) { return effect, nil })
}
