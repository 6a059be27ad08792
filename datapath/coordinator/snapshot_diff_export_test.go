package coordinator

import (
	"context"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// The bounds of maps.
const (
	MaxMapRanges  = maxMapRanges
	MinMapRanges  = minMapRanges
	NodeMapRanges = nodeMapRanges
)

// WholeLayout reads all extents of a snapshot's image at once.
func (c *Coordinator) WholeLayout(name, p string) (*layout.Layout, error) {
	f, st, err := c.snapshots.OpenImage(name, p)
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

// Coarsen exports coarsen.
func (m *SnapshotMap) Coarsen(limit int) { m.coarsen(limit) }

// BuildMap collects n separate ranges of changed data, as a comparison does, and calls look after each.
func BuildMap(n int, look func(*SnapshotMap)) SnapshotMap {
	var b mapBuilder
	defer b.lease.Release()
	for i := range int64(n) {
		e := layout.Extent{FileOff: i*8192 + i%7*512, Len: 4096, State: layout.Shared}
		b.add(e, e, true, true)
		look(&b.SnapshotMap)
	}
	return b.SnapshotMap
}

// MeasureInWindows is MeasureSnapshots with another window.
func (c *Coordinator) MeasureInWindows(groups map[string][]protocol.Snapshot, window int) (HeldSpace, error) {
	return c.measureSnapshots(context.Background(), groups, window)
}
