package datapath

import (
	"bytes"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/uring"
	"lunar/datapath/volume"
)

// TestPartsOfBlocksAfterSharing writes single sectors to an image that has or had shared blocks,
// and kills the coordinator. XFS buffers such writes in the page cache, where acknowledged data
// would be lost.
func TestPartsOfBlocksAfterSharing(t *testing.T) {
	for name, share := range map[string]func(n *node, im *volume.Image) error{
		"opened again": func(*node, *volume.Image) error { return nil },
		"clone of an empty image": func(n *node, im *volume.Image) error {
			return errors.Join(im.Discard(0, im.Size()), n.vol.Clone(ctx, im.Path(), "clone"))
		},
		"snapshot": func(n *node, im *volume.Image) error {
			_, err := n.vol.Snapshot(ctx, "s", []string{im.Path()})
			return err
		},
		"copy": func(n *node, im *volume.Image) error { return n.copyFrom(0, im, im, 0, 8*mib, mib) },
		"defragmentation": func(n *node, im *volume.Image) error {
			m, err := n.coord.Parts().Defragmenter.Defragment(ctx, "", im.Path(),
				func(coordinator.DefragmentProgress) {})
			if m.Moved == 0 {
				err = errors.Join(err, fmt.Errorf("nothing was moved: %+v", m))
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			loop := scratchDevice(t, filesystem.XFS, 400*mib)
			n := start(t, loop.Path, 1)
			im := n.createFragmented("a")
			if err := share(n, im); err != nil {
				t.Fatal(err)
			}
			write(t, im, pattern(8192, 2), 4*mib) // its own blocks
			write(t, im, pattern(512, 3), 4*mib+512)
			if err := n.coord.Shutdown(); err != nil {
				t.Fatal(err)
			}
			n.stopAfterPowerFailure(im)
			n = start(t, loop.Path, 2)
			want := pattern(8192, 2)
			copy(want[512:], pattern(512, 3))
			for i, got := 0, read(t, n.open("a"), 4*mib, 8192); i < 8192; i += 512 {
				if !bytes.Equal(got[i:i+512], want[i:i+512]) {
					t.Errorf("Durable: sector %d was acknowledged, and is lost", i/512)
				}
			}
		})
	}
}

// TestPartsOfBlocksAfterAResize checks the same for an image that shared blocks in an earlier term
// and was resized before it was opened in this one.
func TestPartsOfBlocksAfterAResize(t *testing.T) {
	loop := scratchDevice(t, filesystem.XFS, 400*mib)
	n := start(t, loop.Path, 1)
	if err := n.createFragmented("a").Close(ctx); err != nil {
		t.Fatal(err)
	}
	n.stop()
	n = start(t, loop.Path, 2)
	if err := n.vol.Resize(ctx, "a", 16*mib+512, false); err != nil {
		t.Fatal(err)
	}
	im := n.open("a")
	write(t, im, pattern(512, 3), mib+512)
	if err := n.coord.Shutdown(); err != nil {
		t.Fatal(err)
	}
	n.stopAfterPowerFailure(im)
	n = start(t, loop.Path, 3)
	if !bytes.Equal(read(t, n.open("a"), mib+512, 512), pattern(512, 3)) {
		t.Error("Durable: an acknowledged sector is lost")
	}
}

// createFragmented opens a new image that starts with many unshared extents.
func (n *node) createFragmented(path string) *volume.Image {
	n.t.Helper()
	im, source := n.create(path, 16*mib), n.create("source", 2*mib)
	write(n.t, source, pattern(2*mib, 1), 0)
	for i := int64(0); i < 2*mib; i += reserved {
		if err := n.copyFrom(0, im, source, 2*mib-reserved-i, i, reserved); err != nil {
			n.t.Fatal(err)
		}
	}
	discarded := source.Discard(0, source.Size()) // XFS would free a deleted file's blocks only in the background
	if err := errors.Join(discarded, source.Close(ctx), im.Close(ctx), n.vol.Delete(ctx, "source")); err != nil {
		n.t.Fatal(err)
	}
	return n.open(path)
}

// gatedWriteLane holds writes until they are released.
type gatedWriteLane struct {
	*uring.Ring
	on   *atomic.Bool
	held chan func()
}

func (l gatedWriteLane) Submit(op *uring.Op) {
	if op.Code != uring.Write || !l.on.Load() {
		l.Ring.Submit(op)
		return
	}
	l.held <- func() { _ = l.Post(func() { l.Ring.Submit(op) }) }
}

// TestSectorUnderWayWhileSharingBegins shares an image's blocks for the first time while a sector
// write elsewhere in it has yet to reach the kernel.
func TestSectorUnderWayWhileSharingBegins(t *testing.T) {
	var on atomic.Bool
	held := make(chan func(), 1)
	loop := scratchDevice(t, filesystem.XFS, 400*mib)
	n := start(t, loop.Path, 1, wrapLanes(func(_ int, r *uring.Ring) volume.Lane { return gatedWriteLane{r, &on, held} }))
	im := n.create("a", 16*mib)
	write(t, im, pattern(2*mib, 1), 0)
	on.Store(true)
	written := inBackground(func() error { _, err := im.WriteAt(pattern(512, 2), 512); return err })
	submit := <-held
	on.Store(false)
	copied := inBackground(func() error { return n.copyFrom(1, im, im, mib, 8*mib, mib) })
	select {
	case err := <-copied:
		copied <- err
	case <-time.After(100 * time.Millisecond):
	}
	submit()
	if err := errors.Join(<-written, <-copied, n.coord.Shutdown()); err != nil {
		t.Fatal(err)
	}
	n.stopAfterPowerFailure(im)
	n = start(t, loop.Path, 2)
	if !bytes.Equal(read(t, n.open("a"), 512, 512), pattern(512, 2)) {
		t.Error("Durable: an acknowledged sector is lost")
	}
}

// TestSectorsOfOwnBlocksNeedNoCommit checks that sector writes cost one commit per shared block,
// not one per write.
func TestSectorsOfOwnBlocksNeedNoCommit(t *testing.T) {
	const writes = 64
	loop := scratchDevice(t, filesystem.XFS, 400*mib)
	n := start(t, loop.Path, 1)
	im := n.create("a", mib)
	write(t, im, pattern(mib, 1), 0)
	if err := n.vol.Clone(ctx, "a", "b"); err != nil {
		t.Fatal(err)
	}
	want := pattern(mib/2, 2)
	write(t, im, want, 0)
	before := flushCount(t, loop.Path)
	for i := range writes {
		p, off := pattern(1024, byte(i)), i*3584
		write(t, im, p, int64(off))
		copy(want[off:], p)
	}
	if n := flushCount(t, loop.Path) - before; n > writes/4 {
		t.Errorf("%d flushes for %d writes", n, writes)
	}
	powerFailure(t, n, im)
	if !bytes.Equal(read(t, start(t, loop.Path, 2).open("a"), 0, len(want)), want) {
		t.Error("acknowledged sectors, or their neighbours, are lost")
	}
}
