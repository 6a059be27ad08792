package coordinator

import "lunar/datapath/layout"

// rangeSet is a set of a file's ranges. The zero value is empty.
type rangeSet struct{ l *layout.Layout } // Withheld is in the set, Hole is not

func (s *rangeSet) add(r layout.Range) {
	if s.l == nil {
		s.l, _ = layout.New(layout.MaxSize, nil) // cannot fail
	}
	s.l = s.l.Withhold(r)
}

func (s *rangeSet) remove(r layout.Range) {
	if s.l == nil {
		return
	}
	if s.l, _ = s.l.Replace(r, nil); s.l.Bytes(layout.Withheld) == 0 {
		s.l = nil
	}
}

func (s *rangeSet) overlaps(r layout.Range) bool { return s.l != nil && !s.l.Is(r, isHole) }

func isHole(s layout.State) bool { return s == layout.Hole }

// restrict returns extents with the written blocks in the set as Shared.
func (s *rangeSet) restrict(extents []layout.Extent) []layout.Extent {
	if s.l == nil {
		return extents
	}
	return restrictWrites(extents, s.l, isHole)
}

// restrictWrites returns extents in which written blocks are Shared, unless writable accepts their
// state in by. Those beyond the end of by are dropped.
func restrictWrites(extents []layout.Extent, by *layout.Layout, writable func(layout.State) bool) []layout.Extent {
	out := make([]layout.Extent, 0, len(extents))
	for _, e := range extents {
		if e.State != layout.Written {
			out = append(out, e)
			continue
		}
		for in := range by.In(e.Range()) {
			part := e.Clip(in.FileOff, in.End())
			if !writable(in.State) {
				part.State = layout.Shared
			}
			out = append(out, part)
		}
	}
	return out
}
