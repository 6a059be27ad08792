package volumeops

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
)

// stateLimit bounds a query for a volume's state or space. It is short because a user waits.
const stateLimit = 500 * time.Millisecond

// pathVolume, followed by a volume's ID, is the peer route that returns LocalState.
const pathVolume = "/node/v1/volumes/"

// NodeStates returns the state of v on each node, sorted by node name.
func (svc *Service) NodeStates(ctx context.Context, v *volumes.Volume) []api.VolumeNode {
	out := []api.VolumeNode{svc.LocalState(v)}
	for _, absent := range svc.peers.Absent() {
		out = append(out, api.VolumeNode{Node: absent.Name, State: api.StateAbsent, Reason: "the node is not present in the cluster"})
	}
	path := pathVolume + url.PathEscape(v.ID)
	for _, h := range peers.CallAll[api.VolumeNode](ctx, svc.peers, svc.peers.Present(), stateLimit, http.MethodGet, path, nil) {
		var refused *api.Error
		switch {
		case errors.As(h.Err, &refused):
			h.Value = api.VolumeNode{State: api.StateAbsent, Reason: refused.Message}
		case h.Err != nil:
			h.Value = api.VolumeNode{State: api.StateAbsent, Reason: "the node does not answer"}
		}
		h.Value.Node = h.Peer.Name
		out = append(out, h.Value)
	}
	slices.SortFunc(out, func(a, b api.VolumeNode) int { return cmp.Compare(a.Node, b.Node) })
	return out
}

// LocalState returns the state of v on this node.
func (svc *Service) LocalState(v *volumes.Volume) api.VolumeNode {
	row := api.VolumeNode{Node: svc.name, State: api.StateAbsent}
	att, release := v.Borrow()
	if att == nil {
		row.Reason = v.OfflineReason()
		return row
	}
	defer release()
	row.State, row.Reason = att.State()
	row.Counters = att.Counters()
	row.DeviceSize, _ = att.DeviceSize()
	return row
}

// RegisterPeerRoutes serves pathVolume, pathGrow and pathRescan.
func (svc *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	mux.HandleFunc("POST "+pathGrow, func(w http.ResponseWriter, r *http.Request) { peers.Handle(svc.peers, w, r, svc.growLocal) })
	mux.HandleFunc("POST "+pathRescan, func(w http.ResponseWriter, r *http.Request) { peers.Handle(svc.peers, w, r, svc.rescanLocal) })
	mux.HandleFunc("GET "+pathVolume+"{id}", func(w http.ResponseWriter, r *http.Request) {
		v := svc.volumes.ByID(r.PathValue("id"))
		if v == nil {
			svc.peers.Reply(w, nil, api.Errorf(api.NotFound, "node %s does not know the volume yet", svc.name))
			return
		}
		svc.peers.Reply(w, svc.LocalState(v), nil)
	})
}
