package volumes

import (
	"context"
	"errors"
	"sync"

	"lunar/appliance/node/fence"
	"lunar/datapath/device"
)

// ClaimLUN takes a fence.Claim on a device that is about to become a volume's disk. Its only error is fence.ErrForeign:
// a device without working reservations has only the marks in its file system. The caller calls release, at least
// once, whatever the result.
func (attacher *Attacher) ClaimLUN(ctx context.Context, path string, takeOver bool) (release func(), err error) {
	warn := func(err error) {
		if err != nil && !errors.Is(err, device.ErrNoReservations) {
			attacher.deps.Log.Warn("a reservation command for a new disk has failed", "device", path, "error", err)
		}
	}
	lun, err := attacher.deps.OpenReservations(path)
	if err != nil {
		warn(err)
		return func() {}, nil
	}
	claim := fence.Claim{LUN: lun, Owner: attacher.deps.DB.OwnerID(), Cluster: attacher.deps.DB.InCluster()}
	release = sync.OnceFunc(func() { warn(errors.Join(claim.Release(ctx), lun.Close())) })
	limited, cancel := context.WithTimeout(ctx, PathLimit)
	defer cancel()
	if err = claim.Take(limited, takeOver); errors.Is(err, fence.ErrForeign) {
		return release, err
	}
	warn(err)
	return release, nil
}
