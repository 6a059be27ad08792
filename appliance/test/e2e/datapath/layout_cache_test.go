package datapath

import (
	"bytes"
	"testing"
	"time"

	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

// TestLayoutsBeyondTheCache moves a working set through an image whose layout does not fit into the cache.
func TestLayoutsBeyondTheCache(t *testing.T) { checkLayoutsBeyondTheCache(t, false) }

func TestLayoutsBeyondTheCacheOfAnotherNode(t *testing.T) {
	loopdev.NeedsDirect(t)
	checkLayoutsBeyondTheCache(t, true)
}

func checkLayoutsBeyondTheCache(t *testing.T, remote bool) {
	const gib, windows, pieces, limit = 1 << 30, 6, 30, 12 << 10
	cache := volume.NewLayoutCache(limit, 20*time.Millisecond)
	n := start(t, scratchDevice(t, filesystem.XFS, 400*mib).Path, 1, func(n *node) {
		n.remote, n.options.Layouts = remote, cache
	})
	im := n.create("a", windows*gib)
	each := func(window int64, do func(off int64, p []byte)) {
		for i := range int64(pieces) {
			do(window*gib+i*mib, pattern(4096, byte(window*pieces+i)))
		}
	}
	for window := range int64(windows) {
		each(window, func(off int64, p []byte) { write(t, im, p, off) })
	}
	for turn := range int64(2 * windows) {
		window := turn % windows
		eventually.True(t, "a grant of the window in use", func() bool {
			each(window, func(off int64, p []byte) {
				if !bytes.Equal(read(t, im, off, len(p)), p) {
					t.Fatal("wrong data at", off)
				}
			})
			granted := func(s layout.State) bool { return s != layout.Withheld }
			return im.Layout().Is(layout.Range{Off: window * gib, Len: gib}, granted)
		})
		if withheld := im.Layout().Bytes(layout.Withheld); withheld == 0 || cache.Size() > limit+windows<<10 {
			t.Fatalf("the layout takes %d bytes, and %d bytes are withheld", cache.Size(), withheld)
		}
	}
	if err := im.Close(ctx); err != nil || cache.Size() != 0 {
		t.Errorf("%d bytes are left after the close: %v", cache.Size(), err)
	}
}

func TestReadsStayDirectThroughASnapshot(t *testing.T) {
	loopdev.NeedsDirect(t)
	const size, step = 16 * mib, 64 << 10
	n := start(t, scratchDevice(t, filesystem.XFS, 400*mib).Path, 1, func(n *node) { n.remote = true })
	im := n.create("a", size)
	want := pattern(size, 1)
	write(t, im, want, 0)
	redirectedReads := func() int64 {
		before := n.vol.Status().RedirectedRead.IOs
		for off := int64(0); off < size; off += step {
			if !bytes.Equal(read(t, im, off, 4096), want[off:][:4096]) {
				t.Fatal("wrong data at", off)
			}
		}
		return n.vol.Status().RedirectedRead.IOs - before
	}
	eventually.True(t, "direct reads", func() bool { return redirectedReads() == 0 })
	if _, err := n.vol.Snapshot(ctx, "s", []string{"a"}); err != nil {
		t.Fatal(err)
	}
	if got := redirectedReads(); got != 0 {
		t.Errorf("%d of %d reads after the snapshot were redirected", got, size/step)
	}
	copy(want, pattern(4096, 2))
	write(t, im, want[:4096], 0)
	if got := redirectedReads(); got > mib/step {
		t.Errorf("%d reads were redirected after a write to one region", got)
	}
}
