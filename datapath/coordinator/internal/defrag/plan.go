package defrag

import (
	"slices"

	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// What background defragmentation spends for a gain. The first three are multiples of the data that a region has of its
// own. So they bound the space that unsharing takes, and the zeroes that filling adds to a full backup.
const (
	maxUnshared  = 1
	maxFilled    = 3
	maxIfCrowded = 7

	maxBytesPerJoin = 2 << 20 // rewritten to save one extent
)

// joinRun is a range without holes that is worth making one extent.
type joinRun struct {
	layout.Range
	parts []layout.Extent
	joins int  // the extents that it saves
	moves bool // it needs other blocks; otherwise its unwritten blocks are filled in place
}

func (r *joinRun) add(e layout.Extent) {
	r.Len += e.Len
	r.moves = r.moves || e.State == layout.Shared
	if n := len(r.parts); n > 0 {
		last := &r.parts[n-1]
		adjacent := last.DevOff+last.Len == e.DevOff
		if adjacent && isUnwritten(*last) == isUnwritten(e) { // one extent, also if only a part of it is shared
			last.Len += e.Len
			return
		}
		r.joins++
		r.moves = r.moves || !adjacent
	}
	r.parts = append(r.parts, e)
}

func isUnwritten(e layout.Extent) bool { return e.State == layout.Unwritten }

// planJoins returns the runs of window, none of which crosses the end of a piece. If limited is set, they have only
// blocks that are written and not shared.
func planJoins(window layout.Range, extents []layout.Extent, limited bool) (plan []joinRun, err error) {
	l, err := layout.New(window.End(), extents)
	if err != nil {
		return nil, err
	}
	for at := window.Off; at < window.End(); at += protocol.Region {
		region := layout.Range{Off: at, Len: protocol.Region}.Intersect(window)
		for _, e := range joinable(l, region, limited) {
			if len(plan) == 0 || plan[len(plan)-1].End() != e.FileOff || e.FileOff%defragPiece == 0 {
				plan = append(plan, joinRun{Range: layout.Range{Off: e.FileOff}})
			}
			plan[len(plan)-1].add(e)
		}
	}
	return slices.DeleteFunc(plan, func(r joinRun) bool { return int64(r.joins)*maxBytesPerJoin < r.Len }), nil
}

// joinable returns the extents of a region that may be rewritten. A hole always stays, since hosts can see it.
func joinable(l *layout.Layout, region layout.Range, limited bool) []layout.Extent {
	extents := slices.Collect(l.In(region))
	var own, shared, unwritten int64
	for _, e := range extents {
		switch {
		case extent.IsWritten(e):
			own += e.Len
		case extent.IsShared(e):
			shared += e.Len
		case isUnwritten(e):
			unwritten += e.Len
		}
	}
	all := !limited && (shared <= maxUnshared*own && unwritten <= maxFilled*own ||
		shared+unwritten <= maxIfCrowded*own && crowdedUnits(l, region, protocol.DefaultAllocationUnit) != nil)
	return slices.DeleteFunc(extents, func(e layout.Extent) bool {
		return !extent.IsWritten(e) && !(all && (extent.IsShared(e) || isUnwritten(e)))
	})
}
