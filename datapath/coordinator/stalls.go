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

func (h host) HeldBy(node protocol.NodeID) (held term.HeldImages) {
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
	pending protocol.PendingSet
	timer   protocol.StallTimer
}

// beginSharedWrite tracks a write until the caller removes it from pending. The write has waited on its node before,
// so it counts as stalled at the end of its limit at the latest. The caller holds mu.
func (im *image) beginSharedWrite(p *protocol.PendingIO, r layout.Range, limit protocol.Limit) {
	stallsAt := time.Now().Add(protocol.StallAge)
	if !limit.Deadline.IsZero() && limit.Deadline.Before(stallsAt) {
		stallsAt = limit.Deadline
	}
	im.writes.pending.BeginWrite(p, r, stallsAt, nil)
	im.writes.timer.Watch(stallsAt)
}

// asSharedWrite tracks write, which writes r under a shared lock.
func (im *image) asSharedWrite(ctx context.Context, r layout.Range, write func() error) error {
	p := &protocol.PendingIO{}
	im.mu.Lock()
	im.beginSharedWrite(p, r, protocol.LimitOf(ctx))
	im.mu.Unlock()
	err := write()
	im.mu.Lock()
	defer im.mu.Unlock()
	im.writes.pending.End(p)
	return err
}

// publishStalls passes the image's stalled writes on to the nodes (StallsAreReported).
func (im *image) publishStalls() {
	im.mu.Lock()
	defer im.mu.Unlock()
	if stalled, changed := im.writes.timer.Scan(&im.writes.pending); changed {
		im.c.term.SetOwnStalls(im.id, stalled)
	}
}

// isSettledHole reports whether r is a hole that no write or change in progress may fill. An unmap that skipped any
// other hole would be undone by an older write.
func (im *image) isSettledHole(r layout.Range) bool {
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.layout.Is(r, extent.IsHole) && !im.writes.pending.Overlaps(r) && !im.table.Changes(r)
}
