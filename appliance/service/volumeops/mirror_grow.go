package volumeops

import (
	"context"

	"lunar/appliance/node/mirror"
	"lunar/appliance/node/volumes"
)

// restartReason is why a coordinator pauses a mirror whose disks have been enlarged.
const restartReason = "to move the mirror's metadata"

// growMirror extends the mirror of a volume that this node coordinates to the size of the smallest disk.
func (svc *Service) growMirror(ctx context.Context, v *volumes.Volume) error {
	if err := svc.checkConverted(ctx, v, new(svc.deps.Membership.LastView(ctx).Mirrors[v.ID])); err != nil {
		return err
	}
	var size int64
	var mustRestart bool
	err := svc.withKeeper(v.ID, func(k *mirror.Keeper) (err error) {
		size, mustRestart, err = k.PrepareGrow(ctx)
		return err
	})
	if err != nil {
		return err
	}
	if mustRestart {
		if err := svc.deps.Failover.RestartTerm(ctx, v, restartReason); err != nil {
			return err
		}
	}
	return svc.withKeeper(v.ID, func(k *mirror.Keeper) error { return k.Grow(ctx, size) })
}

// moveMetadataForEject lets `volume add` recognize the copies of a mirror whose disks were enlarged without a grow.
func (svc *Service) moveMetadataForEject(ctx context.Context, v *volumes.Volume) error {
	if !v.Record().Mirrored() || !svc.deps.Failover.Coordinates(v) {
		return nil
	}
	var mustRestart bool
	err := svc.withKeeper(v.ID, func(k *mirror.Keeper) (err error) {
		mustRestart, err = k.PrepareEject(ctx)
		return err
	})
	if err != nil || !mustRestart {
		return err
	}
	if err := svc.deps.Failover.RestartTerm(ctx, v, restartReason); err != nil {
		return err
	}
	return svc.deps.Failover.CoordinateHere(ctx, v)
}
