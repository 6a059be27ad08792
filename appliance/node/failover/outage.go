package failover

import (
	"context"
	"errors"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/internal/clock"
)

// watchHooks connects the watcher of v's device to its Participant.
func (mgr *Manager) watchHooks(v *volumes.Volume) volumes.WatchHooks {
	return volumes.WatchHooks{
		StopTerm: func(reason string) { mgr.stopTermOf(v, reason) },
		PathChanged: func() {
			if att, release := v.TryBorrow(); att != nil { // else the next poll publishes it
				defer release()
				mgr.PublishPath(v, att)
			}
		},
		Coordinator: func() *coordinator.Parts { return mgr.LocalParts(v) },
		AwaitCoordinatorIO: func(ctx context.Context) error {
			if c := mgr.LocalCoordinator(v); c != nil {
				return c.AwaitIO(ctx)
			}
			if v.MountedBy.Load() != 0 {
				return errMountRemains
			}
			return nil
		},
	}
}

// errMountRemains means that a term which does not serve, or not yet, may have I/O in flight.
var errMountRemains = errors.New("the volume is mounted here without a serving coordinator")

// handOverForLostPath requests the end of this node's term, if it has one.
func (pt *Participant) handOverForLostPath() {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if pt.own.isServing() && (pt.handOverDue == nil || pt.handOverDue.isPlanned()) {
		pt.handOverDue = &handOverRequest{term: pt.own.term, reason: elections.LeaveNoPath}
		pt.kick()
	}
}

// unmountContext returns a context that ends after lease.HandOverLimit. The time starts again while the array is down:
// no node could take over meanwhile, and an unmount that is given up gets this node fenced.
func (pt *Participant) unmountContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return withLimitUnless(ctx, lease.HandOverLimit, func() bool {
		att, release := pt.v.TryBorrow()
		defer release()
		return att != nil && att.ArrayDown()
	})
}

// withLimitUnless returns a context that ends once excused has been false for limit.
func withLimitUnless(ctx context.Context, limit time.Duration, excused func() bool) (context.Context, context.CancelFunc) {
	const checks = 60
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		for since := time.Now(); time.Since(since) < limit && clock.Sleep(ctx, limit/checks) == nil; {
			if excused() {
				since = time.Now()
			}
		}
	}()
	return ctx, cancel
}
