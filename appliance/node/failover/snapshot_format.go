package failover

import (
	"context"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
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
	record, err := mgr.deps.DB.UpdateVolume(ctx, v.ID, func(r *records.Volume) error {
		r.HasChains = r.HasChains || wanted(r)
		return nil
	})
	if err != nil {
		mgr.deps.Log.Warn("the database is not responding; the snapshot uses the reflink format",
			"volume", v.Name(), "error", err)
		return false
	}
	v.SetRecord(record)
	return wanted(&record)
}
