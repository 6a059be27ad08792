package repair

import (
	"context"
	"fmt"

	"lunar/appliance/api"
	"lunar/appliance/node/failover"
)

// forceLeavesUnverified precedes a check that may lead to a forced repair.
const forceLeavesUnverified = "if the log is discarded, the copy-before-write snapshots of the volume become unverified"

// finishSnapshots comes before a check that may lead to a repair, which leaves unfinished snapshots unverified.
// It does not fail: the damage may be what keeps them from being finished. Until the caller calls done, new
// snapshots are answered only when they are finished.
func (r *repairRun) finishSnapshots(ctx context.Context) (done func()) {
	if r.request.CheckOnly {
		return func() {}
	}
	if r.request.Force && r.v.Record().HasChains {
		r.report(api.RepairStep{Phase: failover.PhaseEstimate, Text: forceLeavesUnverified})
	}
	done = r.v.ExpectUnmount()
	if err := r.svc.deps.Failover.FinishSnapshots(ctx, r.v); err != nil {
		r.report(api.RepairStep{Phase: failover.PhaseRedirect,
			Text: fmt.Sprintf("%v; if damage is found, the repair leaves unfinished snapshots unverified", err)})
	}
	r.prepareValidation(ctx)
	return done
}

// prepareValidation lets the unmount before the repair record the digests that validate the snapshots afterwards. It
// does not fail either.
func (r *repairRun) prepareValidation(ctx context.Context) {
	c, _ := r.svc.deps.Failover.PartsUntil(r.v)
	if c == nil || !c.Snapshots.HasChains() {
		return
	}
	if err := c.Ownership.PrepareForRepair(ctx); err != nil {
		r.report(api.RepairStep{Phase: failover.PhaseRedirect,
			Text: fmt.Sprintf("%v; if damage is found, some snapshots may be unverified after the repair", err)})
	}
}
