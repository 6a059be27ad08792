package replica

import (
	"context"

	"lunar/appliance/node/operation"
	"lunar/appliance/service/replica/points"
	"lunar/datapath/protocol"
)

// releasePoint is a coordinator.SnapshotRelease. It interrupts the transfer of the point, which then counts as broken.
// The next transfer compares checksums.
func (n *nodeRunner) releasePoint(ctx context.Context, s protocol.Snapshot) bool {
	ctx, cancel := context.WithTimeout(ctx, operation.RecordTimeout)
	defer cancel()
	id, stored := points.PointOf(s.Name)
	r, err := n.svc.deps.Store.Get(ctx, id)
	if err != nil || !engineRecord(&r).CanSpare(stored) {
		return false
	}
	n.mu.Lock()
	l := n.loops[id]
	n.mu.Unlock()
	if l != nil && r.Sending == stored {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.interrupt()
	}
	return true
}
