package coordinator

import (
	"context"
	"time"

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
		if !sameContent(d.Before, d.After) {
			changes = appendChange(changes, Change{d.After.Range(), d.Before.State.Zero()})
		}
	}
	return changes
}

// MapOfSieve maps a version whose window has n separate blocks of data.
func MapOfSieve(n int64) (SnapshotMap, error) {
	file := &versionCursor{size: n * 8192}
	for off := int64(0); off < file.size; off += 8192 {
		file.window = append(file.window, layout.Extent{FileOff: off, Len: 4096, State: layout.Shared},
			layout.Extent{FileOff: off + 4096, Len: 4096, State: layout.Hole})
	}
	return mapCursors(context.Background(), file, nil, comparison{}, rangesLimit())
}

// MeasureInWindows is MeasureSnapshots with another window.
func (c *Coordinator) MeasureInWindows(groups map[string][]protocol.Snapshot, window int) (HeldSpace, error) {
	return c.measureSnapshots(context.Background(), groups, window)
}

// StepsAt returns the volume's steps as if it were that time.
func (c *Coordinator) StepsAt(now time.Time) uint64 {
	c.maps.CountSteps(now)
	return c.vol.Steps.Sum()
}

// MaxComparisons exports maxComparisons.
const MaxComparisons = maxComparisons

// QueuedComparisons returns how many comparisons wait for a slot.
func (c *Coordinator) QueuedComparisons() int { return c.vol.Steps.Queued() }

// LimitRanges replaces the limit for the result of a comparison.
func (c *Coordinator) LimitRanges(n int) { c.maxRanges = n }
