package layout

import (
	"cmp"
	"slices"
)

// firstGrain is the unit to which a RangeSet first widens its ranges.
const firstGrain = 64 << 10

// RangeSet collects ranges in bounded memory. If they get too many, it widens them until enough have merged,
// so it may cover more than was added, and never less.
type RangeSet struct {
	Limit int // of the ranges that Take returns; at least 1

	ranges []Range
}

// Add adds ranges, which must end within MaxSize.
func (s *RangeSet) Add(all ...Range) {
	for _, r := range all {
		if r.Len <= 0 {
			continue
		}
		if s.ranges = AppendRange(s.ranges, r); len(s.ranges) >= 2*s.Limit {
			s.compact()
		}
	}
}

// Take empties the set, and returns its ranges in order. They neither overlap nor touch.
func (s *RangeSet) Take() []Range {
	s.compact()
	all := s.ranges
	s.ranges = nil
	return all
}

func (s *RangeSet) compact() {
	slices.SortFunc(s.ranges, func(a, b Range) int { return cmp.Compare(a.Off, b.Off) })
	s.widen(1)
	for grain := int64(firstGrain); len(s.ranges) > s.Limit; grain *= 2 {
		s.widen(grain)
	}
}

// widen aligns the sorted ranges, and merges those that then touch.
func (s *RangeSet) widen(grain int64) {
	merged := s.ranges[:0]
	for _, r := range s.ranges {
		merged = AppendRange(merged, r.Align(grain))
	}
	s.ranges = merged
}

// AppendRange appends r to all, or extends the last of all if r begins within it or at its end.
func AppendRange(all []Range, r Range) []Range {
	if len(all) == 0 {
		return append(all, r)
	}
	last := &all[len(all)-1]
	if r.Off < last.Off || r.Off > last.End() {
		return append(all, r)
	}
	last.Len = max(last.End(), r.End()) - last.Off
	return all
}
