package volumeops

import (
	"context"

	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/internal/clock"
)

// An eject runs on the volume's coordinator. A node without a current copy cannot take that role, so it forwards the
// request.
var ejectCall = peers.Route[ejectRequest, struct{}]{Path: "/node/v1/mirror/eject"}

type ejectRequest struct {
	VolumeID string `json:"volumeId"`
	Force    bool   `json:"force,omitempty"`
}

// forwardEject has no time limit of its own, because the conversion of snapshots takes as long as their size demands.
func (svc *Service) forwardEject(ctx context.Context, v *volumes.Volume, force bool) error {
	_, err := ejectCall.OnCoordinator(ctx, svc.deps.Peers, svc.deps.Failover.Locator(v), ejectRequest{v.ID, force})
	if err != nil {
		return explainPeerError(err)
	}
	ctx, cancel := context.WithTimeout(ctx, volumes.CoordinatorLimit)
	defer cancel()
	for svc.deps.Volumes.ByID(v.ID) == v { // the next command here must not find the volume
		if clock.Sleep(ctx, followInterval) != nil {
			break
		}
	}
	return nil
}

func (svc *Service) serveEject(ctx context.Context, r ejectRequest) (none struct{}, err error) {
	v := svc.deps.Volumes.ByID(r.VolumeID)
	if v == nil {
		return none, unknownVolume(svc.deps.Node)
	}
	return none, svc.ejectHere(ctx, v.Name(), r.Force)
}
