package layout

// Share returns l with all Written extents Shared. It rewrites no extent for that, except where a Written extent and a
// Shared one merge. To find those it visits only the leaves that have both states.
func (l *Layout) Share() *Layout {
	out := l.clone()
	if l.Bytes(Written) == 0 {
		return out
	}
	search := mergeSearch{l: l}
	search.visit(l.root)
	search.endRun()
	out.sharings++
	out.overlay(search.merged)
	return out
}

// mergeSearch finds the runs of extents that become one extent when all are Shared.
type mergeSearch struct {
	l      *Layout
	run    Extent
	joined bool // run has more than one extent
	merged []Extent
}

func (s *mergeSearch) visit(n *treeNode) {
	if bytes := s.l.bytesOf(n); bytes[Written] == 0 || bytes[Shared] == 0 { // only its first and last extent can merge
		s.add(n.leafAt(0).extents[0])
		if n.count > 1 {
			last := n.leafAt(MaxSize).extents
			s.add(last[len(last)-1])
		}
		return
	}
	for _, child := range n.children {
		s.visit(child)
	}
	for _, e := range n.extents {
		s.add(e)
	}
}

func (s *mergeSearch) add(e Extent) {
	if e.State == Written {
		e.State = Shared
	}
	if e.State == Shared && joins(s.run, e) {
		s.run.Len += e.Len
		s.joined = true
		return
	}
	s.endRun()
	s.run = e
}

func (s *mergeSearch) endRun() {
	if s.joined {
		s.merged = append(s.merged, s.run)
	}
	s.joined = false
}

// RestrictWrites returns extents in which written blocks are Shared, unless writable accepts their
// state in by. Those beyond the end of by are dropped.
func RestrictWrites(extents []Extent, by *Layout, writable func(State) bool) []Extent {
	out := make([]Extent, 0, len(extents))
	for _, e := range extents {
		if e.State != Written {
			out = append(out, e)
			continue
		}
		for in := range by.In(e.Range()) {
			part := e.Clip(in.FileOff, in.End())
			if !writable(in.State) {
				part.State = Shared
			}
			out = append(out, part)
		}
	}
	return out
}
