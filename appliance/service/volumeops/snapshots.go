package volumeops

import (
	"context"
	"errors"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
)

// These waits come before the change lock is taken, since they grow with the images.

// nextTermLimit bounds an eject's wait for a volume that is between two coordinators.
const nextTermLimit = 15 * time.Second

// settleSnapshots makes plain files of the snapshots of a volume that is to be ejected.
func (svc *Service) settleSnapshots(ctx context.Context, name string, force bool) error {
	if err := svc.awaitSnapshotsAnywhere(ctx, name); err != nil || force {
		return err
	}
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil || len(svc.deps.Exports.MappedOn(v.ID)) > 0 || svc.deps.Holds.CheckNone(ctx, v) != nil {
		return err // the eject is refused
	}
	if node, _ := svc.deps.Failover.Locator(v)(); node != "" && svc.deps.Failover.Participant(v) == nil {
		return nil // the eject is refused, because the volume is offline here and online on that node
	}
	return svc.convertForEject(ctx, v)
}

// awaitSnapshotsAnywhere lets the coordinator of a volume that is to be ejected finish its snapshots, and
// refuses if one is stalled. A volume that is offline, or has no coordinator that answers, must come out too.
func (svc *Service) awaitSnapshotsAnywhere(ctx context.Context, name string) error {
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil || len(svc.deps.Exports.MappedOn(v.ID)) > 0 { // the eject is refused
		return err
	}
	limited, cancel := context.WithTimeout(ctx, nextTermLimit)
	defer cancel()
	_ = svc.deps.Failover.AwaitCoordinator(limited, v) // returns at once if the volume is offline or does not mount
	var waited error
	err = svc.deps.Volumes.With(name, func(_ *volumes.Volume, att *volumes.Attachment) error {
		if !att.IO.Status().Orphan {
			waited = att.IO.AwaitSnapshots(ctx, func(protocol.Snapshot) bool { return true })
		}
		return waited
	})
	if errors.Is(waited, volume.ErrStalled) {
		return err
	}
	return ctx.Err()
}

// forcedFinishLimit bounds the wait for snapshots when a volume is taken offline by force, as systemd does.
const forcedFinishLimit = 20 * time.Second

// finishBeforeOffline finishes the snapshots of a volume that this node coordinates: it may have no successor.
func (svc *Service) finishBeforeOffline(ctx context.Context, v *volumes.Volume, force bool) error {
	if force {
		limited, cancel := context.WithTimeout(ctx, forcedFinishLimit)
		defer cancel()
		return svc.deps.Failover.FinishSnapshots(limited, v)
	}
	err := svc.deps.Failover.FinishSnapshots(ctx, v)
	if refusal, ok := errors.AsType[*api.Error](err); ok && refusal.Code == api.Busy {
		return refusal.WithForceHint("%s; `volume offline --force` leaves it to the next coordinator", refusal.Hint)
	}
	return err
}
