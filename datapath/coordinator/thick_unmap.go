package coordinator

import (
	"context"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// An image that is marked thick stays wholly allocated when it is discarded.

func (im *image) isMarkedThick() bool { return im.c.reserve.IsMarkedThick(im.file, &im.thickMark) }

// unmapThick is despiteSnapshots for an UNMAP of a marked image. On a full volume it gives up snapshots first.
// Otherwise they would take over the image's blocks, and any image could get those once they are freed.
func (im *image) unmapThick(ctx context.Context, r layout.Range, remote bool, unmap func(context.Context) error) error {
	wait := waitOf(ctx).shortenedFor(remote)
	var kept int64
	for e := range im.currentLayout().In(r) {
		if !e.State.Zero() && (extent.IsShared(e) || im.saver.writer.Load().Needs(e.Range())) {
			kept += e.Len
		}
	}
	if kept > 0 && im.c.fs.FreeBytes() < kept+im.c.reserve.Floor() {
		im.shortage.GiveUpAndAwaitFreeing()
	}
	if err := im.despiteSnapshots(protocol.WithLimit(ctx, wait.limit), r, remote, unmap); err != nil {
		return err
	}
	im.refillHoles(ctx, r)
	return nil
}

// refillHoles allocates the holes that an UNMAP of r has left where a snapshot or a clone keeps the blocks. It gets the
// space as a write would. It changes no data, so its failure is none of the UNMAP. The caller holds no range.
func (im *image) refillHoles(ctx context.Context, r layout.Range) {
	c := im.c
	for e := range im.currentLayout().In(r) {
		for rest := e.Range().Intersect(r); e.State == layout.Hole && rest.Len > 0; {
			// This is at least one step of the reserve.
			most := max(c.reserve.Floor(), c.reserve.UnreservedBytes()) / 2 &^ (c.fs.PageSize() - 1)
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
	if err := im.c.reserve.CheckFloor(im.id); err != nil {
		return err
	}
	return im.change(ctx, r, func() (_ effect.Kind, err error) {
		im.c.fs.Allocate(func() { err = filesystem.Preallocate(im.file, r) })
		return effect.Freed, err // as after a punch, no data has moved
	})
}
