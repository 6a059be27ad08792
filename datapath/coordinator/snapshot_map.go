package coordinator

import "lunar/datapath/layout"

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
func appendChange(all []Change, c Change) []Change {
	if n := len(all); n > 0 && all[n-1].End() == c.Off && all[n-1].New == c.New {
		all[n-1].Len += c.Len
		return all
	}
	return append(all, c)
}
