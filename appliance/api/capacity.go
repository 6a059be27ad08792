package api

import (
	"context"
	"net/http"
)

// VolumeSpace compares a volume with its images. All values are bytes.
type VolumeSpace struct {
	Size int64 `json:"size"`
	Free int64 `json:"free"`
	// Promised is the total size of the images, without snapshots. If it exceeds Size, the volume
	// is overcommitted.
	Promised int64 `json:"promised"`
	// SnapshotReserve is the used space that is held for the writes to thick images with snapshots.
	SnapshotReserve int64 `json:"snapshot_reserve,omitempty"`
}

// Overcommitted reports whether the images cannot all be filled.
func (s VolumeSpace) Overcommitted() bool { return s.Size > 0 && s.Promised > s.Size }

// SetAutoGrow says whether a volume grows by itself when its LUN has grown.
type SetAutoGrow struct {
	On bool `json:"on"`
}

// SetAllocationUnit says how much a volume copies or allocates at least, when a block is first written.
type SetAllocationUnit struct {
	Bytes int64 `json:"bytes"` // a power of two from 4 KiB to 1 MiB; a new volume has 64 KiB
}

// SetAllocationUnit changes the allocation unit of a volume, for the writes that follow.
func (c *volumeClient) SetAllocationUnit(ctx context.Context, name string, r SetAllocationUnit) (Volume, error) {
	return call[Volume](ctx, &c.requestSender, http.MethodPut, volumePath(name)+"/allocation-unit", r)
}

// VolumeSpace returns how much of a volume is promised to images. The node lists them all for it.
func (c *volumeClient) VolumeSpace(ctx context.Context, name string) (VolumeSpace, error) {
	return call[VolumeSpace](ctx, &c.requestSender, http.MethodGet, volumePath(name)+"/space", nil)
}

// SetAutoGrow turns the automatic growth of a volume on or off.
func (c *volumeClient) SetAutoGrow(ctx context.Context, name string, on bool) error {
	return c.do(ctx, http.MethodPut, volumePath(name)+"/auto-grow", SetAutoGrow{on}, nil)
}
