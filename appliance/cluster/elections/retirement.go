package elections

// A node retires an incarnation by declaring that the incarnation has no mount, has no I/O in flight, and will never
// start any. The declaration is part of each renewal record, so it outlasts the session that made it.

// incarnationRange is a range of one node's incarnations, both ends included. The zero value is empty, because
// incarnations start at 1.
type incarnationRange struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
}

func (r incarnationRange) contains(incarnation uint64) bool {
	return incarnation != 0 && r.First <= incarnation && incarnation <= r.Last
}

// extend returns the union of r and a later range. If there is a gap between them, it returns the later range.
func (r incarnationRange) extend(later incarnationRange) incarnationRange {
	switch {
	case later.Last < later.First:
		return r
	case later.First > r.Last+1:
		return later
	}
	return incarnationRange{min(r.First, later.First), max(r.Last, later.Last)}
}

// inheritRetired returns the incarnations that a new incarnation declares retired from its start. old is the previous
// incarnation of this session, or nil.
func (s *Session) inheritRetired(l, old *incarnationState) incarnationRange {
	switch {
	case old != nil:
		return *old.retired.Load()
	case s.options.EarlierRetired:
		return incarnationRange{Last: l.incarnation - 1}
	}
	return l.previous.Value.Retired
}

// RetireBefore declares that this session's incarnations before the given one are retired. It returns at once, and a
// renewal publishes the declaration. It does nothing unless the given incarnation is the current one.
func (s *Session) RetireBefore(incarnation uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.active
	if l == nil || l.incarnation != incarnation {
		return
	}
	l.retired.Store(new(l.retired.Load().extend(incarnationRange{s.firstIncarnation, incarnation - 1})))
	select {
	case s.renewNow <- struct{}{}:
	default:
	}
}
