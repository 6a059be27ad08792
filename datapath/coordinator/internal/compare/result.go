package compare

import (
	"slices"

	"lunar/datapath/layout"
)

// Change is a range that differs between two snapshots of an image.
type Change struct {
	layout.Range
	// New means that the range had no data before. Parts that still read as zeroes, such as
	// preallocated blocks, have not changed.
	New bool
}

// SnapshotMap tells a backup what to read of an image in a snapshot. Both lists are in order, and exact: a hole that
// counted as data would take space in every copy.
type SnapshotMap struct {
	Data    []Change // everything else reads as zeroes
	Changes []Change // since the base; everything else is unchanged
}

// appendChange adds a range that lies after all the others.
func appendChange(all []Change, change Change) []Change {
	if n := len(all); n > 0 && all[n-1].End() == change.Off && all[n-1].New == change.New {
		all[n-1].Len += change.Len
		return all
	}
	return append(all, change)
}

// dataFilter leaves out of SnapshotMap.Data the ranges that lie only in units without a change.
type dataFilter struct {
	unit      int64    // 0: nothing is left out
	neededEnd int64    // of the last unit with a change
	undecided []Change // data that reaches into the current unit, which has no change so far
}

// add takes the next range of the file, and returns data with what is now known to be needed.
func (f *dataFilter) add(data []Change, r layout.Range, isData, changed bool) []Change {
	if changed && f.unit > 0 {
		for _, change := range f.undecided {
			data = appendChange(data, change)
		}
		f.undecided = f.undecided[:0]
		f.neededEnd = r.Align(f.unit).End()
	}
	if f.unit == 0 || r.Off < f.neededEnd {
		if isData {
			data = appendChange(data, Change{r, true})
		}
		return data
	}
	unitStart := r.End() - r.End()%f.unit // of the next range
	if unitStart > r.Off {
		f.undecided = f.undecided[:0]
	}
	if isData && unitStart < r.End() {
		f.undecided = appendChange(f.undecided, Change{r, true})
	}
	return data
}

// RangesOf returns the bytes of an ordered list.
func RangesOf(changes []Change) (out layout.Ranges) {
	for _, change := range changes {
		out = out.Append(change.Range)
	}
	return out
}

// AllowForResize corrects Changes for a base of another size, which its reader cuts or fills with zeroes. The
// sector in which the shorter file ends always counts.
func (m *SnapshotMap) AllowForResize(size, baseSize int64) {
	if size == baseSize {
		return
	}
	var changes []Change
	add := func(all []Change, from, to int64) {
		for _, change := range all {
			if change.Range = change.Intersect(layout.Range{Off: from, Len: to - from}); change.Len > 0 {
				changes = append(changes, change)
			}
		}
	}
	common := min(size, baseSize)
	before, after := common-common%layout.Sector, layout.Sectors(common)
	add(m.Changes, 0, before)
	add([]Change{{Range: layout.Range{Len: after}}}, before, after)
	add(m.Data, after, layout.MaxSize)
	m.Changes = slices.Clip(changes)
}
