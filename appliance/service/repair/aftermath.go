package repair

import (
	"context"
	"time"

	"lunar/appliance/node/volumes"
	"lunar/datapath/protocol"
)

// aftermathLimit bounds the listings that follow a repair.
const aftermathLimit = time.Minute

// countAftermath adds to the result what a repair has left for the administrator. If the volume cannot be listed now,
// the status reports that later.
func (r *repairRun) countAftermath(ctx context.Context) {
	if !r.result.Repaired {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, aftermathLimit)
	defer cancel()
	_ = r.svc.deps.Volumes.With(r.v.Name(), func(_ *volumes.Volume, att *volumes.Attachment) error {
		snapshots, _ := att.IO.SnapshotEntries(ctx)
		for _, s := range snapshots {
			switch {
			case protocol.OwnerOf(s.Name).Hidden:
			case s.Unverified:
				r.result.UnverifiedSnapshots++
			case s.Damaged != "":
				r.result.DamagedSnapshots++
			}
		}
		recovered, err := att.IO.Recovered(ctx)
		r.result.RecoveredImages = len(recovered)
		return err
	})
}
