package api

import (
	"context"
	"net/http"
	"time"
)

// SnapshotSpace says what the snapshots of a volume hold, and whose they are.
type SnapshotSpace struct {
	Volume    string          `json:"volume"`
	Snapshots int             `json:"snapshots"`
	Held      int64           `json:"held"`              // bytes that deleting them all would free
	Measured  time.Time       `json:"measured,omitzero"` // zero: not measured, and no bytes are known
	Owners    []SnapshotOwner `json:"owners"`

	// LastHeld is Held at LastMeasured, if that is set. It is given instead of Held while no measured snapshot is gone.
	LastHeld     int64     `json:"last_held,omitempty"`
	LastMeasured time.Time `json:"last_measured,omitzero"`
}

// The kinds of SnapshotOwner.
const (
	OwnerUser     = "user"
	OwnerSchedule = "schedule"
	OwnerBackup   = "backup"
	OwnerReplica  = "replica" // all of the volume's together
)

// SnapshotOwner is who has taken some snapshots, and deletes them again.
type SnapshotOwner struct {
	Kind        string   `json:"kind"`                  // user, schedule, backup or replica
	Schedules   []string `json:"schedules,omitempty"`   // a destination can have several
	Destination string   `json:"destination,omitempty"` // of a backup, if it has one and that is known
	Snapshots   []string `json:"snapshots"`             // their names
	Held        int64    `json:"held"`                  // bytes that deleting only these would free
	LastHeld    *int64   `json:"last_held,omitempty"`   // Held at the volume's LastMeasured, if it had snapshots then
}

// SnapshotSpaceLimit is a time limit that suffices for SnapshotSpace.
const SnapshotSpaceLimit = 30 * time.Second

// SnapshotSpace returns what a volume's snapshots hold. If the volume has many extents, it has at most the dated figures
// of the last MeasureSnapshots.
func (c *snapshotClient) SnapshotSpace(ctx context.Context, volume string) (SnapshotSpace, error) {
	return call[SnapshotSpace](ctx, &c.requestSender, http.MethodGet, volumePath(volume)+"/snapshot-space", nil)
}

// MeasureSnapshots reads the extents of all files of a volume, and returns what its snapshots hold. Lists show the
// result until the next measurement, or until the coordinator changes.
func (c *snapshotClient) MeasureSnapshots(ctx context.Context, volume string) (SnapshotSpace, error) {
	return call[SnapshotSpace](ctx, &c.requestSender, http.MethodPost, volumePath(volume)+"/snapshot-space", nil)
}
