package repair

import (
	"context"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/failover"
	"lunar/datapath/filesystem"
)

// estimateLimit bounds the time spent on the estimate of a pause.
const estimateLimit = 20 * time.Second

// estimatePause reports how long the offline check will pause I/O, and refuses a check that would exceed the limit.
//
// A damaged volume must stay repairable. So the check proceeds if no estimate can be made, and --wait overrides the
// refusal. In every case failover.RepairWaitLimit still ends a check that takes longer than expected.
func (r *repairRun) estimatePause(ctx context.Context) error {
	c, _ := r.svc.deps.Failover.PartsUntil(r.v)
	if c == nil {
		return nil // the volume is not mounted, so the check pauses no I/O
	}
	limited, cancel := context.WithTimeout(ctx, estimateLimit)
	defer cancel()
	e, err := c.Maintenance.EstimateCheck(limited)
	if err != nil {
		r.report(api.RepairStep{Phase: failover.PhaseEstimate, Text: fmt.Sprintf("the pause cannot be estimated: %v", err)})
		return ctx.Err()
	}
	r.result.Estimate = &api.CheckEstimate{
		CheckNS: int64(e.Duration), RepairNS: int64(e.Duration + failover.RepairTime(e.Duration)),
		Extents: e.Extents, ReadLatencyNS: int64(e.ReadLatency),
	}
	text := describeEstimate(e)
	if !r.request.CheckOnly {
		text += fmt.Sprintf(", and for up to %v with a repair", roundEstimate(time.Duration(r.result.Estimate.RepairNS)))
	}
	r.report(api.RepairStep{Phase: failover.PhaseEstimate, Text: text})
	if r.request.Wait || e.Duration <= failover.RepairWaitLimit {
		return nil
	}
	hint := "stop the VMs and add --wait, or first delete snapshots or defragment images"
	if !r.request.Online && planOnline(ctx, c.Maintenance) == nil {
		hint += "; --check-only without --offline checks this volume online, which is less thorough"
	}
	return api.Errorf(api.Refused, "volume %s was not checked: %s, and the limit is %v",
		r.v.Name(), describeEstimate(e), failover.RepairWaitLimit).WithHint("%s", hint)
}

func describeEstimate(e filesystem.CheckEstimate) string {
	return fmt.Sprintf("with %d extents and %v for each read, the check would pause I/O for about %v",
		e.Extents, e.ReadLatency.Round(time.Microsecond), roundEstimate(e.Duration))
}

func roundEstimate(d time.Duration) time.Duration {
	const precision = 100 * time.Millisecond
	return max(precision, d.Round(precision))
}
