package coordinator

import (
	"context"
	"slices"
	"time"

	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

func (h imageAccess) HeldBy(node protocol.NodeID) (held term.HeldImages) {
	for _, im := range h.c.images.all() {
		open, writable, remote := im.isHeldBy(node)
		held.Any = held.Any || open
		if writable {
			held.Writable = append(held.Writable, im.id)
			held.Granted = held.Granted || remote
		}
	}
	slices.Sort(held.Writable)
	return held
}

// isHeldBy reports whether a node has the image open, whether it may write without a call to the coordinator, and
// whether it is remote. A local holder writes to the file, and only its own node knows of those writes.
func (im *image) isHeldBy(node protocol.NodeID) (open, writable, remote bool) {
	im.mu.Lock()
	defer im.mu.Unlock()
	for _, h := range im.holders {
		if h.node == node {
			remote = h.local == nil
			return true, !im.readOnly && (!remote || im.table.Granted(protocol.Everywhere)), remote
		}
	}
	return false, false, false
}

// sharedWrites tracks an image's writes that only share their range, so that a newer write could overtake them.
type sharedWrites struct {
	im *image

	pending protocol.PendingSet
	timer   protocol.StallTimer
}

// begin tracks a write until end. The write has waited on its node before,
// so it counts as stalled at the end of its limit at the latest. The caller holds mu.
func (sw *sharedWrites) begin(p *protocol.PendingIO, r layout.Range, limit protocol.Limit) {
	stallsAt := time.Now().Add(protocol.StallAge)
	if !limit.Deadline.IsZero() && limit.Deadline.Before(stallsAt) {
		stallsAt = limit.Deadline
	}
	sw.pending.BeginWrite(p, r, stallsAt, nil)
	sw.timer.Watch(stallsAt)
	sw.im.cached.scope.BeginChange(r)
}

// end is called once the write can have no further effect. The caller holds mu.
func (sw *sharedWrites) end(p *protocol.PendingIO) {
	sw.im.cached.scope.EndChange(p.Range)
	sw.pending.End(p)
}

// track tracks write, which writes r under a shared lock.
func (sw *sharedWrites) track(ctx context.Context, r layout.Range, write func() error) error {
	p := &protocol.PendingIO{}
	sw.im.mu.Lock()
	sw.begin(p, r, protocol.LimitOf(ctx))
	sw.im.mu.Unlock()
	err := write()
	sw.im.mu.Lock()
	defer sw.im.mu.Unlock()
	sw.end(p)
	return err
}

// publishStalls passes the image's stalled writes on to the nodes (StallsAreReported).
func (sw *sharedWrites) publishStalls() {
	sw.im.mu.Lock()
	defer sw.im.mu.Unlock()
	if stalled, changed := sw.timer.Scan(&sw.pending); changed {
		sw.im.c.term.SetOwnStalls(sw.im.id, stalled)
	}
}

// isSettledHole reports whether r is a hole that no write or change in progress may fill. An unmap that skipped any
// other hole would be undone by an older write.
func (im *image) isSettledHole(r layout.Range) bool {
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.layout.Is(r, extent.IsHole) && !im.writes.pending.Overlaps(r) && !im.table.Changes(r)
}
