package defrag

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A region is crowded if it has more extents than allocation units with blocks. Rewriting those units
// heals it, but takes space for what is shared, and for the holes within them.

// unshareHeadroom is the share of the volume, in percent, that DefragmentShared leaves free.
const unshareHeadroom = 5

// DefragmentShared is like Defragment, but also rewrites crowded regions with shared or unwritten blocks.
// It stops with ErrNoSpace before the volume is full; what it has rewritten stays so.
func (a *Defragmenter) DefragmentShared(
	ctx context.Context, node protocol.NodeID, path string, progress func(DefragmentProgress),
) (DefragmentProgress, error) {
	return a.defragment(ctx, node, path, &Job{progress: progress, unshare: true})
}

// crowdedRuns returns the runs of units that have blocks and lie in the crowded regions of piece, and
// the bytes that rewriting them takes from the volume.
func (d *Job) crowdedRuns(piece layout.Range) (runs []layout.Range, cost int64, err error) {
	extents, err := filesystem.Extents(d.im.File(), piece)
	if err != nil {
		return nil, 0, err
	}
	l, err := layout.New(piece.End(), extents)
	if err != nil {
		return nil, 0, err
	}
	unit := max(d.a.host.AllocationUnit(), protocol.DefaultAllocationUnit)
	for at := piece.Off; at < piece.End(); at += protocol.Region {
		region := layout.Range{Off: at, Len: protocol.Region}.Intersect(piece)
		for _, u := range crowdedUnits(l, region, unit) {
			runs = layout.AppendRange(runs, u)
			for e := range l.In(u) {
				if e.State == layout.Shared || e.State == layout.Hole {
					cost += e.Len
				}
			}
		}
	}
	return runs, cost, nil
}

// crowdedUnits returns the units of a region that have blocks, if it is crowded.
func crowdedUnits(l *layout.Layout, region layout.Range, unit int64) (units []layout.Range) {
	extents := slices.DeleteFunc(slices.Collect(l.In(region)), func(e layout.Extent) bool {
		return extent.IsHole(e.State)
	})
	for at := region.Off; at < region.End(); at += unit {
		if u := (layout.Range{Off: at, Len: unit}).Intersect(region); !l.Is(u, extent.IsHole) {
			units = append(units, u)
		}
	}
	if len(extents) <= len(units) {
		return nil
	}
	return units
}

// eachCrowded calls fn for each piece of w that has crowded regions.
func (d *Job) eachCrowded(
	ctx context.Context, w layout.Range, fn func(piece layout.Range, cost int64) error,
) error {
	return d.eachAllocated(w, defragPiece, func(piece layout.Range) error {
		runs, cost, err := d.crowdedRuns(piece)
		if err = errors.Join(err, d.a.term.CheckActive(ctx)); err == nil && len(runs) > 0 {
			err = fn(piece, cost)
		}
		return err
	})
}

// countCrowded adds what is still crowded in w to the progress.
func (d *Job) countCrowded(ctx context.Context, w layout.Range) error {
	return d.eachCrowded(ctx, w, func(_ layout.Range, cost int64) error {
		d.Crowded, d.WouldTake = true, d.WouldTake+cost
		return nil
	})
}

// rewriteCrowded rewrites the crowded regions of w.
func (d *Job) rewriteCrowded(ctx context.Context, w layout.Range) error {
	defer d.a.sharing.Recheck(nil)
	return d.eachCrowded(ctx, w, func(piece layout.Range, _ int64) error {
		size, free, err := d.a.fs.Space()
		if err != nil {
			return err
		}
		if free-piece.Len < size/100*unshareHeadroom {
			if err := d.recount(ctx); err != nil {
				return err
			}
			return fmt.Errorf("stopped at %d extents of %d after taking %d MiB, to leave %d %% of the volume free: %w",
				d.Now, d.Before, d.Taken>>20, unshareHeadroom, filesystem.ErrNoSpace)
		}
		done, err := d.im.PrepareSharing(ctx)
		defer done()
		if err == nil {
			err = d.im.Change(ctx, piece, func() (effect.Kind, error) { return effect.Remapped, d.rewritePiece(piece) })
		}
		d.report(piece.End())
		return errors.Join(err, d.freeDonor(piece))
	})
}

// rewritePiece moves what is crowded in piece, which the caller has exclusively.
func (d *Job) rewritePiece(piece layout.Range) error {
	runs, cost, err := d.crowdedRuns(piece)
	if err != nil {
		return err
	}
	for _, r := range runs {
		if err := unix.Fallocate(int(d.donor.Fd()), 0, r.Off, r.Len); err != nil {
			return fmt.Errorf("allocate %d bytes: %w", r.Len, err)
		}
		if d.a.fs.Type() == filesystem.Ext4 { // its move leaves holes and unwritten blocks as they are
			if err := d.copyTo(d.im.File(), r); err != nil {
				return err
			}
		}
		if err := d.Move(r); err != nil {
			return err
		}
		d.Moved += r.Len
	}
	d.Taken += cost
	return nil
}
