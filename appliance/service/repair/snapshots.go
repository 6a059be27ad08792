package repair

import (
	"context"
	"fmt"

	"lunar/appliance/api"
	"lunar/appliance/node/failover"
)

// finishSnapshots comes before a check that may lead to a repair, which discards unfinished snapshots.
// It does not fail: the damage may be what keeps them from being finished. Until the caller calls done, new
// snapshots are answered only when they are finished.
func (r *repairRun) finishSnapshots(ctx context.Context) (done func()) {
	if r.request.CheckOnly {
		return func() {}
	}
	done = r.v.ExpectUnmount()
	if err := r.svc.failover.FinishSnapshots(ctx, r.v); err != nil {
		r.report(api.RepairStep{Phase: failover.PhaseRedirect,
			Text: fmt.Sprintf("%v; if damage is found, the repair discards unfinished snapshots", err)})
	}
	return done
}
