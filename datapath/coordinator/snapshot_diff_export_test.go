package coordinator

import (
	"context"
	"time"

	"lunar/datapath/coordinator/internal/compare"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// WholeLayout reads all extents of a snapshot's image at once.
func (c *Coordinator) WholeLayout(name, p string) (*layout.Layout, error) {
	f, st, err := c.vol.Snapshots.OpenImage(name, p)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	extents, err := filesystem.Extents(f, layout.Range{Len: st.Size})
	if err != nil {
		return nil, err
	}
	return layout.New(layout.Sectors(st.Size), extents)
}

// ChangesBetween compares two whole layouts. It is the reference for the comparison in windows.
func ChangesBetween(before, after *layout.Layout) (changes []Change) {
	for d := range layout.Diff(before, after) {
		was, is := d.Before, d.After
		if was.State.Zero() && is.State.Zero() || was.State.Readable() && is.State.Readable() && was.DevOff == is.DevOff {
			continue
		}
		if n := len(changes); n > 0 && changes[n-1].End() == is.FileOff && changes[n-1].New == was.State.Zero() {
			changes[n-1].Len += is.Len
		} else {
			changes = append(changes, Change{Range: is.Range(), New: was.State.Zero()})
		}
	}
	return changes
}

// MeasureInWindows is MeasureSnapshots with another window.
func (c *Coordinator) MeasureInWindows(groups map[string][]protocol.Snapshot, window int) (HeldSpace, error) {
	return c.meter.MeasureInWindows(context.Background(), groups, window)
}

// StepsAt returns the volume's steps as if it were that time.
func (c *Coordinator) StepsAt(now time.Time) uint64 {
	c.maps.CountSteps(now)
	return c.vol.Steps.Sum()
}

// MaxComparisons exports MaxComparisons.
const MaxComparisons = compare.MaxComparisons

// QueuedComparisons returns how many comparisons wait for a slot.
func (c *Coordinator) QueuedComparisons() int { return c.vol.Steps.Queued() }

// LimitRanges replaces the limit for the result of a comparison.
func (c *Coordinator) LimitRanges(n int) { c.comparer.MaxRanges = n }
