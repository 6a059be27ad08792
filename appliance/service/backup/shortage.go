package backup

import (
	"context"

	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

// YieldSpace lets the coordinator delete the snapshots of backups when a thick image needs their space. That ends a backup
// that is reading one, and costs the next backup a full copy. It is a failover.TermWork.
func (svc *Service) YieldSpace(_ context.Context, v *volumes.Volume, c *coordinator.Parts) {
	c.Reserve.OnShortage(protocol.BackupSnapshots, func(ctx context.Context, s protocol.Snapshot) bool {
		for _, h := range volumes.Backups(svc.deps.Holds.Of(v.ID)) {
			if isPartOf(s.Name, h.Backup.Snapshot) {
				reason := endReason{Reason: "the volume is full, and the thick image " + s.Path + " needs its space"}
				_ = svc.endBackup(ctx, h.Node, h.Backup.ID, reason) // the coordinator asks again while s is open
			}
		}
		return true
	})
}

// maxParts bounds the search of isPartOf. It covers over 250,000 images.
const maxParts = 1024

// isPartOf reports whether a snapshot belongs to the point that begins with the snapshot first.
func isPartOf(name, first string) bool {
	for range maxParts {
		if name == first {
			return true
		}
		first = nextPart(first)
	}
	return false
}
