package wire

import (
	"slices"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// mergedGrants combines the unsent grants of an image, keeping the newest mapping of each byte. Its
// size is bounded by the image's layout, however many grants it holds.
type mergedGrants struct {
	last   protocol.Grant // the newest
	merged *layout.Layout // the merged extents; nil for a single grant
	spans  []grantSpan    // the ranges covered, disjoint and in order
}

// grantSpan is a range with the recalls that its grant ends.
type grantSpan struct {
	layout.Range
	ends []uint64
}

func newMergedGrants(g protocol.Grant) *mergedGrants {
	return &mergedGrants{last: g, spans: []grantSpan{spanOf(g)}}
}

func spanOf(g protocol.Grant) grantSpan {
	s := grantSpan{Range: g.Range}
	if g.Ends != 0 {
		s.ends = []uint64{g.Ends}
	}
	return s
}

// add merges g, which must be newer than the grants in p. Merged grants lose KeepReadable: the holder would keep
// what an earlier one of them takes away.
func (p *mergedGrants) add(g protocol.Grant) {
	g.KeepReadable = false
	if p.merged == nil {
		p.merged, _ = layout.New(layout.MaxSize, nil) // cannot fail
		p.apply(p.last)
	}
	p.apply(g)
	p.last = g
	p.spans = insertSpan(p.spans, spanOf(g))
}

// apply merges the extents of g. If they are invalid it withholds the range, since a holder would
// refuse them too.
func (p *mergedGrants) apply(g protocol.Grant) {
	next, err := p.merged.Replace(g.Range, g.Extents)
	if err != nil {
		next, err = p.merged.Replace(g.Range, []layout.Extent{{FileOff: g.Range.Off, Len: g.Range.Len}})
	}
	if err == nil {
		p.merged = next
	}
}

// insertSpan inserts s into spans and merges it with those that it touches.
func insertSpan(spans []grantSpan, s grantSpan) []grantSpan {
	first := 0
	for first < len(spans) && spans[first].End() < s.Off {
		first++
	}
	last := first
	for last < len(spans) && spans[last].Off <= s.End() {
		end := max(s.End(), spans[last].End())
		s.Off = min(s.Off, spans[last].Off)
		s.Len = end - s.Off
		s.ends = append(slices.Clone(spans[last].ends), s.ends...)
		last++
	}
	return slices.Replace(spans, first, last, s)
}

// grants returns the content of p as a sequence of grants, no more than were merged. Each recall
// ends only once its range is described. The generations count up to that of the newest grant.
func (p *mergedGrants) grants() []protocol.Grant {
	if p.merged == nil {
		return []protocol.Grant{p.last}
	}
	var out []protocol.Grant
	for _, s := range p.spans {
		g := p.last
		g.Range, g.Ends, g.Extents = s.Range, 0, slices.Collect(p.merged.In(s.Range))
		for i, ends := range s.ends {
			if i > 0 {
				out = append(out, g)
				g.Range, g.Extents = layout.Range{Off: s.Off}, nil
			}
			g.Ends = ends
		}
		out = append(out, g)
	}
	for i := range out {
		out[i].Generation = p.last.Generation - uint64(len(out)-1-i)
	}
	return out
}

// encodedSize estimates the size of a grant on the wire.
func encodedSize(g protocol.Grant) int { return 64 + 12*len(g.Extents) }
