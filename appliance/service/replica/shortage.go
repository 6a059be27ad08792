package replica

import (
	"context"
	"slices"

	"lunar/appliance/cluster/records"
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

// isPinned reports whether a snapshot needs a reserve, because releasePoint would keep it.
func (n *nodeRunner) isPinned(snapshot string) bool {
	id, stored := points.PointOf(snapshot)
	all := *n.known.Load()
	i := slices.IndexFunc(all, withID(id))
	if i < 0 {
		return false
	}
	r := engineRecord(&all[i])
	return r.ProtectsImages(stored) && !r.CanSpare(stored)
}

// reserveForPin refuses to pin a point if the volume has no space to overwrite its thick images.
func (n *nodeRunner) reserveForPin(ctx context.Context, r *records.Replica, stored string) error {
	term := n.termOf(r.VolumeID)
	if record := engineRecord(r); term == nil || !record.ProtectsImages(stored) || !record.CanSpare(stored) {
		return nil
	}
	return operation.APIError(term.Reserve.ReserveForPin(ctx, func(name string) bool {
		id, point := points.PointOf(name)
		return protocol.ReplicaSnapshots.Owns(name) && id == r.ID && point == stored
	}))
}
