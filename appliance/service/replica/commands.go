package replica

import (
	"context"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/replica/roles"
)

// coordinatorPatience is how long a command waits while the replica's volume has no coordinator.
const coordinatorPatience = time.Minute

// whileCoordinated runs a command that waits for the replica's loop. It ends that if there is no loop to wait for.
func (svc *Service) whileCoordinated(ctx context.Context, r *records.Replica, run func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	done := make(chan error, 1)
	go func() { done <- run(ctx) }()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	stopping, seen := svc.deps.Shutdown.Begun(), time.Now()
	for {
		select {
		case err := <-done:
			if err != nil && ctx.Err() != nil {
				err = context.Cause(ctx)
			}
			return explain(r.Name, err)
		case <-stopping:
			stopping = nil
			cancel(operation.ErrStopping)
		case <-tick.C:
			if svc.coordinator(r) != "" {
				seen = time.Now()
			} else if time.Since(seen) > coordinatorPatience {
				cancel(api.Errorf(api.Unavailable, "this node cannot find a coordinator of volume %s",
					svc.volumeName(r)).
					WithHint("any operation that has started resumes when the volume has a coordinator; see "+
						"`lunarctl replica show %s`", r.Name))
			}
		}
	}
}

// command lets run use the engine of the replica with that name.
func (svc *Service) command(
	ctx context.Context, name string, run func(context.Context, *records.Replica, *roles.Engine) error,
) error {
	r, err := svc.findUsable(ctx, name)
	if err != nil {
		return err
	}
	far := &farSite{record: replicaRecord{svc, r.ID, r.VolumeID}}
	defer far.close()
	return svc.whileCoordinated(ctx, r, func(ctx context.Context) error { return run(ctx, r, svc.engine(r, far)) })
}

// RunReplica serves POST /v1/replicas/{name}/run.
func (svc *Service) RunReplica(ctx context.Context, name string) (point api.ReplicaPoint, err error) {
	err = svc.command(ctx, name, func(ctx context.Context, _ *records.Replica, e *roles.Engine) (err error) {
		point, err = e.Run(ctx)
		return err
	})
	return point, err
}

// FailoverReplica serves POST /v1/replicas/{name}/failover.
func (svc *Service) FailoverReplica(ctx context.Context, name string, order api.FailoverReplica) (api.Replica, error) {
	err := svc.command(ctx, name, func(ctx context.Context, r *records.Replica, e *roles.Engine) error {
		if order.Unverified { // Until 0.10: a 0.8 coordinator would refuse the point halfway.
			if err := svc.requireOfCoordinator(ctx, r, api.FeatureUnverified, "use an unverified point"); err != nil {
				return err
			}
		}
		if err := e.Failover(ctx, order); err != nil {
			return err
		}
		return svc.guard.awaitTakeover(ctx, r.ID)
	})
	if err != nil {
		return api.Replica{}, err
	}
	r, err := svc.find(ctx, name)
	if err != nil {
		return api.Replica{}, err
	}
	out := svc.describe(r)
	out.Warnings = append(out.Warnings, svc.points(r).PromotionWarnings(ctx, r.Head.Term)...)
	return out, nil
}

// ReleaseReplica serves POST /v1/replicas/{name}/release.
func (svc *Service) ReleaseReplica(ctx context.Context, name string, order api.ReleaseReplica) (api.Replica, error) {
	err := svc.command(ctx, name, func(ctx context.Context, _ *records.Replica, e *roles.Engine) error {
		return e.Release(ctx, order.Force)
	})
	if err != nil {
		return api.Replica{}, err
	}
	return svc.Replica(ctx, name)
}

// DeleteReplicaPoint serves DELETE /v1/replicas/{name}/points/{point}.
func (svc *Service) DeleteReplicaPoint(ctx context.Context, name, point string, force bool) error {
	return svc.command(ctx, name, func(ctx context.Context, r *records.Replica, e *roles.Engine) error {
		err := e.DeletePoint(ctx, point, force)
		if err == nil {
			svc.recordEvent(ctx, r, "delete", ": point %s was deleted", point)
		}
		return err
	})
}
