package compare

import (
	"context"

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/layout"
)

// changeGuide leads a comparison to the ranges in which two versions may differ. For two versions of one chain, the layers
// between them name those ranges, so the comparison costs only what has changed. Other versions may differ anywhere.
type changeGuide struct {
	view, other *chain.View // nil without a common chain; other is nil for the image itself
	unit        int64       // all that lies outside the units with a difference is skipped; 0 means nothing
	shorterEnd  int64

	difference layout.Range // the next, or empty at shorterEnd
	neededEnd  int64        // of the last unit with a difference
}

func newChangeGuide(file, base *versionCursor, order comparison, shorterEnd int64) *changeGuide {
	g := &changeGuide{unit: order.dataUnit, shorterEnd: shorterEnd}
	if order.changesOnly {
		g.unit = layout.Sector
	}
	switch {
	case base == nil || base.view == nil:
	case file.view != nil && file.view.Related(base.view), file.id == base.view.BaseID():
		g.view = base.view
		g.other = file.view
	}
	return g
}

// next returns the first part of rest that the comparison needs, and whether the versions may differ in it.
func (g *changeGuide) next(ctx context.Context, rest layout.Range) (part layout.Range, mayDiffer bool, err error) {
	if g.view == nil || rest.Off >= g.shorterEnd {
		return rest, true, nil
	}
	if g.difference.End() <= rest.Off {
		common := layout.Range{Off: rest.Off, Len: g.shorterEnd - rest.Off}
		if g.difference, err = g.view.NextDifference(ctx, g.other, common); err != nil {
			return part, false, err
		}
	}
	off, end := rest.Off, g.difference.Off
	if g.unit > 0 && off < g.neededEnd {
		end = min(end, g.neededEnd)
	} else if g.unit > 0 { // the unit in which the shorter version ends is needed too
		off = max(off, min(end, g.shorterEnd-1)/g.unit*g.unit)
	}
	if off < end {
		return layout.Range{Off: off, Len: end - off}, false, nil
	}
	if g.unit > 0 {
		g.neededEnd = g.difference.Align(g.unit).End()
	}
	return layout.Range{Off: off, Len: g.difference.End() - off}, true, nil
}
