package volumeops

import (
	"context"
	"net/http"

	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/internal/clock"
)

// An eject runs on the volume's coordinator. A node without a current copy cannot take that role, so it forwards the
// request.
const ejectCall peers.Route[ejectRequest, struct{}] = "/node/v1/mirror/eject"

type ejectRequest struct {
	VolumeID string `json:"volumeId"`
	Force    bool   `json:"force,omitempty"`
}

// otherEjector returns the node that has to eject a volume, or "" if this node can.
func (svc *Service) otherEjector(ctx context.Context, name string) (v *volumes.Volume, node string) {
	v, _ = svc.volumes.ByName(name)
	if v == nil || svc.failover.CheckCanCoordinate(ctx, v) == nil {
		return nil, ""
	}
	if c := svc.membership.LastView(ctx).Assignments[v.ID].Coordinator; c != nil && c.Node != svc.name {
		return v, c.Node
	}
	return nil, ""
}

// ejectOn has no time limit of its own, because the conversion of snapshots takes as long as their size demands.
func (svc *Service) ejectOn(ctx context.Context, node string, v *volumes.Volume, force bool) error {
	peer, err := svc.peers.Find(node)
	if err != nil {
		return err
	}
	_, err = peers.Call[struct{}](ctx, svc.peers, peer, http.MethodPost, string(ejectCall), ejectRequest{v.ID, force})
	if err != nil {
		return explainPeerError(node, err)
	}
	ctx, cancel := context.WithTimeout(ctx, volumes.CoordinatorLimit)
	defer cancel()
	for svc.volumes.ByID(v.ID) == v { // the next command here must not find the volume
		if clock.Sleep(ctx, followInterval) != nil {
			break
		}
	}
	return nil
}

func (svc *Service) serveEject(ctx context.Context, r ejectRequest) (none struct{}, err error) {
	v := svc.volumes.ByID(r.VolumeID)
	if v == nil {
		return none, unknownVolume(svc.name)
	}
	return none, svc.ejectHere(ctx, v.Name(), r.Force)
}
