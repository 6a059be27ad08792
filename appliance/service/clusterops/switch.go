package clusterops

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/appliance/node/lease"
	"lunar/internal/clock"
	"lunar/iscsi"
)

const (
	switchLimit = 3 * time.Minute // for each phase of switchCluster
	rejoinPause = 2 * time.Second // between attempts to open the membership
)

// switchCluster calls change, which creates, joins or leaves a cluster, while all targets and
// volumes are offline. If change fails, the node resumes its old membership. It runs to completion
// even if ctx is canceled. The caller holds the change lock.
func (svc *Service) switchCluster(ctx context.Context, stopTargets, change func(context.Context) error) error {
	ctx = context.WithoutCancel(ctx)
	limited, cancel := context.WithTimeout(ctx, switchLimit)
	defer cancel()
	err := errors.Join(stopTargets(limited), svc.deps.Reconciler.TakeVolumesOffline(limited))
	if err == nil {
		if closeErr := svc.deps.Membership.Current().Close(limited); closeErr != nil {
			svc.deps.Log.Warn("this node's cluster session did not end cleanly", "error", closeErr)
		}
		err = change(limited)
		back, cancel := context.WithTimeout(ctx, switchLimit)
		defer cancel()
		if rejoinErr := svc.rejoin(back); rejoinErr != nil {
			return errors.Join(err, rejoinErr)
		}
	}
	back, cancelBack := context.WithTimeout(ctx, switchLimit)
	defer cancelBack()
	svc.deps.Reconciler.Resume(back)
	if err == nil {
		return nil
	}
	targets, readErr := svc.deps.DB.SharedTargets(back)
	return errors.Join(err, readErr, svc.deps.Exports.Apply(back, targets))
}

// rejoin opens the membership that the database now describes. It retries until ctx ends, because a
// busy cluster may briefly lack a leader, and a node without a membership serves nothing.
func (svc *Service) rejoin(ctx context.Context) error {
	for {
		var m *lease.Membership
		err := svc.deps.DB.CheckReleases(ctx) // the member that admitted this node may tolerate older releases
		if err == nil {
			m, err = svc.deps.Membership.Open(ctx)
		}
		if err == nil {
			if !m.Shared {
				svc.deps.Front.SetGroup(iscsi.DefaultGroup)
				svc.deps.Front.SetPeers(nil)
			}
			svc.deps.StartTasks(ctx, m)
			return nil
		}
		svc.deps.Log.Error("cannot start this node's cluster membership yet", "error", err)
		if clock.Sleep(ctx, rejoinPause) != nil {
			return fmt.Errorf(
				"this node is not participating in the cluster, and its volumes are offline; restart lunard: %w", err)
		}
	}
}
