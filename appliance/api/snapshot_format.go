package api

import (
	"context"
	"net/http"
)

// SnapshotFormat says how a snapshot keeps the data that its image overwrites.
type SnapshotFormat string

// The formats of snapshots.
const (
	FormatReflink         SnapshotFormat = "reflink"           // a plain file that shares the image's blocks
	FormatCopyBeforeWrite SnapshotFormat = "copy-before-write" // a first write saves the old data in the snapshot
)

// Check returns an error unless this release knows the format.
func (f SnapshotFormat) Check() error {
	if f == FormatReflink || f == FormatCopyBeforeWrite {
		return nil
	}
	return Errorf(Invalid, "%.70q is not a snapshot format", string(f)).
		WithHint("give %s or %s", FormatReflink, FormatCopyBeforeWrite)
}

// SetSnapshotFormat chooses the format of a volume's new snapshots.
type SetSnapshotFormat struct {
	Format SnapshotFormat `json:"format"`
}

// ConvertedSnapshots is the result of ConvertSnapshots.
type ConvertedSnapshots struct {
	Volume    string `json:"volume"`
	Converted int    `json:"converted"` // snapshots, counted once for each image
}

// SetSnapshotFormat changes the format of a volume's new snapshots. Existing snapshots keep their format.
func (c *volumeClient) SetSnapshotFormat(ctx context.Context, name string, r SetSnapshotFormat) (Volume, error) {
	return call[Volume](ctx, &c.requestSender, http.MethodPut, volumePath(name)+"/snapshot-format", r)
}
