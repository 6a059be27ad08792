package coordinator

import (
	"slices"
	"sync"

	"lunar/datapath/layout"
)

// Change is a range that differs between two snapshots of an image.
type Change struct {
	layout.Range
	// New means that the range had no data before. Parts that still read as zeroes, such as
	// preallocated blocks, have not changed.
	New bool
}

// SnapshotMap tells a backup what to read of an image in a snapshot. Both lists are in order. Each may cover more than
// necessary, because the closest ranges are joined to bound the memory.
type SnapshotMap struct {
	Data    []Change // everything else reads as zeroes
	Changes []Change // since the base; everything else is unchanged
}

// Bounds of the ranges in SnapshotMaps. A range takes 24 bytes, and up to 64 more in the plan of a replica or the
// layout of a backup's export.
const (
	maxMapRanges  = 1 << 19 // in one map
	nodeMapRanges = 1 << 20 // in all maps of this process
	minMapRanges  = 1 << 10 // that a map may have even if the other maps have all of nodeMapRanges
)

func (m *SnapshotMap) rangeCount() int { return len(m.Data) + len(m.Changes) }

// appendChange adds a range that lies after all the others.
func appendChange(all []Change, c Change) []Change {
	if n := len(all); n > 0 && all[n-1].End() == c.Off && all[n-1].New == c.New {
		all[n-1].Len += c.Len
		return all
	}
	return append(all, c)
}

// coarsen closes the smallest gaps until the map has at most limit ranges, which must be 2 or more.
//
// A superset is safe in both lists. A hole within Data is read and copied as zeroes instead of being skipped or
// discarded. An unchanged range within Changes is copied or discarded again. A joined range of Changes loses New,
// because the base may have data in the gap. Data is relative to an empty file, so its ranges stay New.
func (m *SnapshotMap) coarsen(limit int) {
	excess := m.rangeCount() - limit
	if excess <= 0 {
		return
	}
	gaps := make([]int64, 0, m.rangeCount())
	for _, list := range [][]Change{m.Data, m.Changes} {
		for i := 1; i < len(list); i++ {
			gaps = append(gaps, list[i].Off-list[i-1].End())
		}
	}
	slices.Sort(gaps)
	widest := gaps[excess-1]
	narrower, _ := slices.BinarySearch(gaps, widest)
	ties := excess - narrower // how many gaps of that width are closed
	join := func(list []Change, staysNew bool) (out []Change) {
		for _, c := range list {
			if n := len(out); n > 0 {
				gap := c.Off - out[n-1].End()
				if gap < widest || gap == widest && ties > 0 {
					if gap == widest {
						ties--
					}
					out[n-1].Len = c.End() - out[n-1].Off
					out[n-1].New = staysNew
					continue
				}
			}
			out = append(out, c)
		}
		return out
	}
	m.Data = join(m.Data, true)
	m.Changes = join(m.Changes, false)
}

// leasedRanges counts the ranges of all MapLeases.
var leasedRanges struct {
	sync.Mutex
	count int
}

// MapLease counts the SnapshotMaps that a job keeps against this node's budget. It never waits: while the budget is
// used up, maps are coarser. The zero value holds nothing. Its methods are safe for concurrent use.
type MapLease struct {
	count int // guarded by leasedRanges
}

// Fit coarsens m as far as the budget requires, and counts it until Release.
func (l *MapLease) Fit(m *SnapshotMap) {
	want := min(m.rangeCount(), maxMapRanges)
	m.coarsen(max(minMapRanges, l.take(min(want, minMapRanges), want)))
}

// Grow counts n more ranges, and reports whether the budget has had room for them.
func (l *MapLease) Grow(n int) bool { return l.take(0, n) == n }

// take counts as many ranges as the budget has left, between least and most, and returns their number.
func (l *MapLease) take(least, most int) int {
	leasedRanges.Lock()
	defer leasedRanges.Unlock()
	n := max(least, min(most, nodeMapRanges-leasedRanges.count))
	leasedRanges.count += n
	l.count += n
	return n
}

// Release returns all that the lease holds. The lease may be used again.
func (l *MapLease) Release() {
	leasedRanges.Lock()
	defer leasedRanges.Unlock()
	leasedRanges.count -= l.count
	l.count = 0
}

// mapBuilder collects a SnapshotMap within the budget. The caller releases its lease.
type mapBuilder struct {
	SnapshotMap
	lease MapLease
	extra int // leased ranges, beyond minMapRanges
}

// add records a range of the file, given as what the base and the file have there.
func (b *mapBuilder) add(before, after layout.Extent, isData, isChanged bool) {
	if isData {
		b.Data = appendChange(b.Data, Change{after.Range(), true})
	}
	if isChanged {
		b.Changes = appendChange(b.Changes, Change{after.Range(), before.State.Zero()})
	}
	limit := minMapRanges + b.extra
	if b.rangeCount() <= limit {
		return
	}
	more := b.lease.take(0, min(limit, maxMapRanges-limit))
	b.extra += more
	if b.rangeCount() > limit+more {
		b.coarsen(limit - limit/4) // leaves room, so that the next range does not cause another sort
	}
}
