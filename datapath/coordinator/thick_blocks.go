package coordinator

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// An image that is marked thick stays wholly allocated when it is discarded, grown or reverted.

// isMarkedThick is false if the image's attributes cannot be read.
func (c *Coordinator) isMarkedThick(f *os.File) bool {
	if !c.protectsThick() {
		return false
	}
	kind, _, _ := provisioningOf(f)
	return kind == markedThick
}

// allocateGrowth allocates what a thick image is about to gain. The caller has lifted the seal.
func (c *Coordinator) allocateGrowth(f *os.File, from, to int64) (err error) {
	if to <= from || !c.isMarkedThick(f) {
		return nil
	}
	if free := c.unreservedBytes(); free < to-from {
		return fmt.Errorf("%w: a thick image needs all %d added bytes, and %d are free", ErrNoSpace, to-from, free)
	}
	c.fs.Allocate(func() { err = filesystem.Preallocate(f, layout.Range{Off: from, Len: to - from}) })
	if err != nil {
		return errors.Join(err, f.Truncate(from))
	}
	return nil
}

// unreservedBytes returns the free space that any image may have (FloorIsTheirs).
func (c *Coordinator) unreservedBytes() int64 {
	if c.reserve.size.Load() == 0 {
		return c.fs.FreeBytes()
	}
	return max(0, c.fs.FreeBytes()-c.floor())
}

// unmapThick is despiteSnapshots for an UNMAP of a marked image. On a full volume it gives up snapshots first.
// Otherwise they would take over the image's blocks, and any image could get those once they are freed.
func (im *image) unmapThick(ctx context.Context, r layout.Range, remote bool, unmap func(context.Context) error) error {
	wait := waitOf(ctx).shortenedFor(remote)
	var kept int64
	for e := range im.currentLayout().In(r) {
		if !e.State.Zero() && (extent.IsShared(e) || im.saver.Load().Needs(e.Range())) {
			kept += e.Len
		}
	}
	if kept > 0 && im.c.fs.FreeBytes() < kept+im.c.floor() {
		im.giveUpAndAwaitFreeing()
	}
	if err := im.despiteSnapshots(protocol.WithLimit(ctx, wait.limit), r, remote, unmap); err != nil {
		return err
	}
	im.refillHoles(ctx, r)
	return nil
}

func (im *image) giveUpAndAwaitFreeing() {
	ctx, s := im.c.term.Ctx, &im.shortage
	s.mu.Lock()
	defer s.mu.Unlock()
	if im.giveUpUnlessAsked(ctx, failingInterval) {
		for im.awaitFreeing(ctx) {
			continue
		}
		s.steps.Add(1)
	}
}

// refillHoles allocates the holes that an UNMAP of r has left where a snapshot or a clone keeps the blocks. It gets the
// space as a write would. It changes no data, so its failure is none of the UNMAP. The caller holds no range.
func (im *image) refillHoles(ctx context.Context, r layout.Range) {
	c := im.c
	for e := range im.currentLayout().In(r) {
		for rest := e.Range().Intersect(r); e.State == layout.Hole && rest.Len > 0; {
			most := max(c.floor(), c.unreservedBytes()) / 2 &^ (c.fs.PageSize() - 1) // at least one step of the reserve
			step := layout.Range{Off: rest.Off, Len: min(rest.Len, most)}
			allocate := func(ctx context.Context) error { return im.allocate(ctx, im.pageRange(step)) }
			if im.despiteSnapshots(ctx, step, false, allocate) != nil {
				return
			}
			rest = layout.Range{Off: step.End(), Len: rest.Len - step.Len}
		}
	}
}

func (im *image) allocate(ctx context.Context, r layout.Range) error {
	if err := im.checkFloor(); err != nil {
		return err
	}
	return im.change(ctx, r, func() (_ effect.Kind, err error) {
		im.c.fs.Allocate(func() { err = filesystem.Preallocate(im.file, r) })
		return effect.Freed, err // as after a punch, no data has moved
	})
}

// allocateReverted fills the holes of the file that replaces the thick image at p, because a clone lacks the unwritten
// blocks of its source. A revert must work on a full volume too, so this only warns.
func (c *Coordinator) allocateReverted(p string, target *os.File) {
	if kind, _, _ := c.provisioningAt(p); kind != markedThick || !c.protectsThick() {
		return
	}
	if err := c.vol.WithoutNames(func() error { return c.allocateHoles(target) }); err != nil {
		c.opts.Log.Warn("cannot allocate all of a reverted thick image, so writes to it can fail",
			"device", c.dev.Path, "image", p, "err", err)
	}
}

func (c *Coordinator) allocateHoles(f *os.File) error {
	st, err := filesystem.StatAt(int(f.Fd()), "", "")
	if err != nil || st.Used >= st.Size {
		return err
	}
	if c.fs.FreeBytes()-c.floor() < st.Size-st.Used {
		return unix.ENOSPC
	}
	for off := int64(0); off < st.Size; {
		extents, front, err := filesystem.FirstExtents(f, layout.Range{Off: off, Len: st.Size - off}, giveUpStep)
		if err != nil {
			return err
		}
		for _, e := range append(extents, layout.Extent{FileOff: front.End()}) {
			if hole := (layout.Range{Off: off, Len: e.FileOff - off}); hole.Len > 0 && err == nil {
				c.fs.Allocate(func() { err = filesystem.Preallocate(f, hole) })
			}
			off = max(off, e.End())
		}
		if err != nil {
			return err
		}
		if err := c.term.CheckActive(c.term.Ctx); err != nil {
			return err
		}
	}
	return nil
}
