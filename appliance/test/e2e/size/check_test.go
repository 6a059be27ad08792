package size

import (
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/failover"
	"lunar/appliance/test/lab"
	"lunar/internal/bars"
)

// The estimate of an offline check is within a factor of two of the real pause. A check whose estimate exceeds the limit
// is refused without a pause.
func TestCheckEstimate(t *testing.T) {
	const factor, handover = 2, 2 * time.Second // the estimate does not include the unmount and the mount
	s := newSite(t)
	s.eachSize(1, func(t *testing.T, im *image) {
		client := s.follower().API
		paused := false
		repair := func(wait bool) (api.RepairResult, error) {
			request := api.Repair{CheckOnly: true, Wait: wait}
			began := time.Now()
			return client.RepairVolume(s.ctx, lab.ClusterVolume, request, func(step api.RepairStep) {
				t.Logf("%v %s: %s", time.Since(began).Round(time.Millisecond), step.Phase, step.Text)
				if step.Phase != failover.PhaseEstimate && !wait {
					paused = true
				}
			})
		}
		result, err := repair(false)
		if api.CodeOf(err) == api.Refused {
			t.Log(err)
			if paused {
				t.Error("the check was refused only after it had paused I/O")
			}
			result, err = repair(true)
		}
		s.check(err)
		if result.Damaged || result.Estimate == nil || result.Estimate.Extents < 2*int64(im.extents) {
			t.Fatalf("%+v, with the estimate %+v", result, result.Estimate)
		}
		estimate := time.Duration(result.Estimate.CheckNS)
		t.Logf("estimated %v for %d extents at %v; I/O was paused for %v",
			estimate, result.Estimate.Extents, time.Duration(result.Estimate.ReadLatencyNS), result.Waited())
		bars.Promise(t, "the pause, against its estimate,", result.Waited(), factor*estimate+handover)
		bars.Promise(t, "the estimate, against the pause,", estimate, factor*result.Waited())
	})
}
