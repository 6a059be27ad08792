package layout

import "fmt"

// Overlay returns l with extents replacing what was there. They must be in order and not overlap.
// Extents that touch the same leaves cost one update together.
func (l *Layout) Overlay(extents []Extent) (*Layout, error) {
	if len(extents) == 0 {
		return l, nil
	}
	at := int64(0)
	for _, e := range extents {
		if err := e.check(); err != nil || e.Len <= 0 || e.End() > l.size {
			return nil, fmt.Errorf("layout: %v laid over %d bytes: %w", e, l.size, ErrInvalid)
		}
		if e.FileOff < at {
			return nil, fmt.Errorf("layout: %v begins before %d: %w", e, at, ErrInvalid)
		}
		at = e.End()
	}
	out := l.clone()
	out.overlay(extents)
	return out, nil
}

// overlay applies valid extents to l, which must not be published yet.
func (l *Layout) overlay(extents []Extent) {
	for len(extents) > 0 {
		extents = l.overlayRun(extents)
	}
}

// overlayRun applies the first of extents and the following ones that touch the same leaves, and returns the rest. It
// also rewrites the leaves of the bytes before and after each extent, which may merge with it.
func (l *Layout) overlayRun(extents []Extent) (rest []Extent) {
	first := l.root.leafAt(extents[0].FileOff - 1)
	off, end := first.start(), first.leafEnd()
	out := make([]Extent, 0, len(first.extents)+4)
	at := off // what lies before is in out
	for ; len(extents) > 0 && extents[0].FileOff <= end; extents = extents[1:] {
		e := extents[0].normalized()
		out = appendMerged(l.appendRange(out, at, e.FileOff), e)
		at = e.End()
		if at >= end {
			end = l.root.leafAt(at).leafEnd()
		}
	}
	out = l.appendRange(out, at, end)
	switch {
	case len(out) >= maxLeafExtents/4:
	case end < l.size:
		next := l.root.leafAt(end).leafEnd()
		out = l.appendRange(out, end, next)
		end = next
	case off > 0:
		previous := l.root.leafAt(off - 1).start()
		out = append(l.appendRange(nil, previous, off), out...)
		off = previous
	}
	l.replaceLeaves(off, end, out)
	return extents
}

// appendRange appends l's extents in [off, end) to out.
func (l *Layout) appendRange(out []Extent, off, end int64) []Extent {
	for e := range l.In(Range{off, end - off}) {
		out = appendMerged(out, e)
	}
	return out
}
