package records

import "time"

// IOLimit bounds the I/O of one image on all nodes together. A rate of 0 is no limit.
type IOLimit struct {
	IOPS      int64 `json:"iops,omitzero"`
	Bandwidth int64 `json:"bandwidth,omitzero"` // bytes per second
	// Burst is for how long an image that is below its limit saves up what it has not used.
	Burst time.Duration `json:"burst,omitzero"`
}

// IOLimit returns the limit that is in effect for the image at path.
func (v *Volume) IOLimit(path string) IOLimit { return v.Images[path].Limit }
