package extent

import "lunar/datapath/layout"

// Set is a set of a file's ranges. The zero value is empty.
type Set struct{ l *layout.Layout } // Withheld is in the set, Hole is not

// Add adds r.
func (s *Set) Add(r layout.Range) {
	if s.l == nil {
		s.l, _ = layout.New(layout.MaxSize, nil) // cannot fail
	}
	s.l = s.l.Withhold(r)
}

// Remove removes r.
func (s *Set) Remove(r layout.Range) {
	if s.l == nil {
		return
	}
	if s.l, _ = s.l.Replace(r, nil); s.l.Bytes(layout.Withheld) == 0 {
		s.l = nil
	}
}

// IsEmpty reports whether the set has no range.
func (s *Set) IsEmpty() bool { return s.l == nil }

// Len returns the number of ranges and gaps of a set that is not empty.
func (s *Set) Len() int { return s.l.Len() }

// Bytes returns the total length of the ranges of a set that is not empty.
func (s *Set) Bytes() int64 { return s.l.Bytes(layout.Withheld) }

// Memory returns the bytes that the set occupies.
func (s *Set) Memory() int64 { return s.l.Memory() }

// First returns the first part of r that is in the set.
func (s *Set) First(r layout.Range) (run layout.Range, ok bool) {
	if s.l != nil {
		for e := range s.l.In(r) {
			if !IsHole(e.State) {
				return e.Range(), true
			}
		}
	}
	return run, false
}

// Overlaps reports whether any of r is in the set.
func (s *Set) Overlaps(r layout.Range) bool { return s.l != nil && !s.l.Is(r, IsHole) }

// Restrict returns extents with the written blocks in the set as Shared.
func (s *Set) Restrict(extents []layout.Extent) []layout.Extent {
	if s.l == nil {
		return extents
	}
	return layout.RestrictWrites(extents, s.l, IsHole)
}
