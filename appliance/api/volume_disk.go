package api

import (
	"context"
	"net/http"
)

// ReplaceVolume puts another disk in the place of a volume's lost one.
type ReplaceVolume struct {
	Device string `json:"device"`          // path of a blank block device, or of a copy of the volume
	Erase  bool   `json:"erase,omitempty"` // make a new file system, whatever the device holds
	Force  bool   `json:"force,omitempty"` // also if the old disk works, or a node may still write to it
	// TakeOver accepts or erases a disk that another cluster or node has not ejected, or that was not unmounted.
	// A machine that still uses the disk loses its data.
	TakeOver bool `json:"takeOver,omitempty"`
	// AllowUnfenced lets several nodes use a device that has no reservations. A volume that has it keeps it.
	AllowUnfenced bool `json:"allowUnfenced,omitempty"`
}

// ReplacedVolume is a volume on its new disk.
type ReplacedVolume struct {
	Volume
	Blank  bool     `json:"blank,omitempty"`  // it has a new file system, and no images
	Paused []string `json:"paused,omitempty"` // the backup schedules that wait until its images are back
}

// ReplaceVolume gives a volume another disk; its name, schedules, tokens and LUNs stay.
func (c *volumeClient) ReplaceVolume(ctx context.Context, name string, r ReplaceVolume) (ReplacedVolume, error) {
	return call[ReplacedVolume](ctx, &c.requestSender, http.MethodPost, volumePath(name)+"/replace", r)
}

// SetFencing says how the nodes of a volume may be fenced.
type SetFencing struct {
	// AllowUnfenced lets several nodes use a device that has no reservations.
	AllowUnfenced bool `json:"allowUnfenced"`
}

// SetFencing allows or forbids fencing by lease, while the volume is in use.
func (c *volumeClient) SetFencing(ctx context.Context, name string, r SetFencing) (Volume, error) {
	return call[Volume](ctx, &c.requestSender, http.MethodPut, volumePath(name)+"/fencing", r)
}
