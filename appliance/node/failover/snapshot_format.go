package failover

import (
	"context"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/datapath/protocol"
)

// chainRecordLimit bounds the database call that precedes a volume's first copy-before-write snapshot.
const chainRecordLimit = 2 * time.Second

// useCopyBeforeWrite reports whether the next snapshot of v gets that format. It only reads memory, except before
// the volume's first such snapshot: the record that keeps older nodes out must be stored first.
func (mgr *Manager) useCopyBeforeWrite(ctx context.Context, v *volumes.Volume) bool {
	wanted := func(r *records.Volume) bool { return r.NewSnapshotFormat() == records.FormatCopyBeforeWrite }
	record := v.Record()
	if !wanted(&record) || v.UnmountExpected() {
		return false
	}
	if record.HasChains {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, chainRecordLimit)
	defer cancel()
	record, err := mgr.db.UpdateVolume(ctx, v.ID, func(r *records.Volume) error {
		r.HasChains = r.HasChains || wanted(r)
		return nil
	})
	if err != nil {
		mgr.log.Warn("the database is not responding; the snapshot uses the reflink format",
			"volume", v.Name(), "error", err)
		return false
	}
	v.SetRecord(record)
	return wanted(&record)
}

// MayAttach refuses the images of a volume with copy-before-write snapshots to a node that has gone back to an older
// release. That node shows the error as the state of its LUNs. It cannot mount the volume either, because it cannot read
// the volume's owner. An incarnation whose session is not known here yet is not refused.
func (mgr *Manager) MayAttach(volumeID string, node protocol.NodeID, incarnation uint64) error {
	v, m := mgr.volumes.ByID(volumeID), mgr.membership.Current()
	if v == nil || m == nil {
		return nil
	}
	session, present := m.View().Nodes[string(node)]
	if !present || session.Incarnation != incarnation || slices.Contains(session.Features, api.FeatureCopyBeforeWrite) {
		return nil
	}
	if record := v.Record(); record.HasChains {
		return record.RefuseOlderNode(string(node))
	}
	return nil
}
