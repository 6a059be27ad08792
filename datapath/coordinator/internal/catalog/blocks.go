package catalog

import (
	"cmp"
	"slices"

	"lunar/datapath/layout"
)

// BlockSet is a set of a device's bytes. Its memory grows with its distinct ranges, however often each is added.
type BlockSet struct {
	ranges []layout.Range
	merged int // their number after the last merge
}

// Add adds r, which may overlap what the set has.
func (s *BlockSet) Add(r layout.Range) {
	if s.ranges = append(s.ranges, r); len(s.ranges) > 2*s.merged {
		s.merge()
	}
}

// Overlaps reports whether the set has a byte of r.
func (s *BlockSet) Overlaps(r layout.Range) bool {
	if s.merged < len(s.ranges) {
		s.merge()
	}
	i, _ := slices.BinarySearchFunc(s.ranges, r.Off+1, func(have layout.Range, end int64) int {
		return cmp.Compare(have.End(), end)
	})
	return i < len(s.ranges) && s.ranges[i].Off < r.End()
}

func (s *BlockSet) merge() {
	slices.SortFunc(s.ranges, func(a, b layout.Range) int { return cmp.Compare(a.Off, b.Off) })
	out := s.ranges[:0]
	for _, r := range s.ranges {
		out = layout.AppendRange(out, r)
	}
	s.ranges, s.merged = out, len(out)
}

// BytesBeyond returns how many bytes any of the sets has and base lacks, and for each set how many of
// those no other set has.
func BytesBeyond(base BlockSet, sets []BlockSet) (total int64, alone []int64) {
	type edge struct {
		off       int64
		set, step int32
	}
	var edges []edge
	for i, s := range append(slices.Clone(sets), base) {
		s.merge()
		for _, r := range s.ranges {
			edges = append(edges, edge{r.Off, int32(i), 1}, edge{r.End(), int32(i), -1})
		}
	}
	slices.SortFunc(edges, func(a, b edge) int { return cmp.Compare(a.off, b.off) })
	alone = make([]int64, len(sets))
	var inBase, holders, sum int32 // with one holder, sum is its index
	for i, e := range edges {
		if inBase == 0 && holders > 0 {
			n := e.off - edges[i-1].off
			if total += n; holders == 1 {
				alone[sum] += n
			}
		}
		if int(e.set) == len(sets) {
			inBase += e.step
		} else {
			holders, sum = holders+e.step, sum+e.step*e.set
		}
	}
	return total, alone
}
