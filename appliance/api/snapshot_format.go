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
		WithHint("use %s or %s", FormatReflink, FormatCopyBeforeWrite)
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

// ConvertSnapshots sets a volume's snapshot format to reflink, and makes its copy-before-write snapshots plain files.
// The images stay in use. After a failure, another call continues.
func (c *snapshotClient) ConvertSnapshots(ctx context.Context, volume string) (ConvertedSnapshots, error) {
	path := volumePath(volume) + "/convert-snapshots"
	return call[ConvertedSnapshots](ctx, &c.requestSender, http.MethodPost, path, nil)
}
