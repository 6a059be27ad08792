package volumes

import (
	"time"

	"lunar/appliance/api"
)

// longFencing is how long a fencing may take before a starting node stops waiting for the volume.
const longFencing = 3 * time.Second

// SetFencing records whether the volume's next coordinator is still fencing its predecessor.
func (v *Volume) SetFencing(fencing bool) {
	if fencing {
		v.fencingSince.CompareAndSwap(nil, new(time.Now()))
	} else {
		v.fencingSince.Store(nil)
	}
}

// CheckFirstTerm fails if att has not had a coordinator yet, and the fencing before that is slow. It may take minutes,
// and must not delay the node's other volumes, its portals and its API.
func (v *Volume) CheckFirstTerm(att *Attachment) error {
	if since := v.fencingSince.Load(); since == nil || time.Since(*since) < longFencing || att.IO.Status().Epoch != 0 {
		return nil
	}
	return api.Errorf(api.Unavailable, "volume %s waits until its previous coordinator has returned or is fenced", v.Name())
}
