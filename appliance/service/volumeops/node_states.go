package volumeops

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/internal/oldwording"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
)

// stateLimit bounds a query for a volume's state or space. It is short because a user waits.
const stateLimit = 500 * time.Millisecond

// stateCall returns LocalState for the volume with that ID.
var stateCall = peers.Route[peers.ByID[peers.None], api.VolumeNode]{
	Method: http.MethodGet, Path: "/node/v1/volumes/{id}", Timeout: stateLimit,
}

// NodeStates returns the state of v on each node, sorted by node name.
func (svc *Service) NodeStates(ctx context.Context, v *volumes.Volume) []api.VolumeNode {
	var rows []api.VolumeNode
	for _, h := range stateCall.OnOthers(ctx, svc.deps.Peers, peers.ByID[peers.None]{ID: v.ID}) {
		rows = append(rows, peerRow(h.Peer.Name, h.Value, h.Err))
	}
	return svc.withOtherRows(v, rows)
}

// withOtherRows adds this node and the absent nodes to the rows of the nodes that were asked, and sorts the result.
func (svc *Service) withOtherRows(v *volumes.Volume, asked []api.VolumeNode) []api.VolumeNode {
	out := append([]api.VolumeNode{svc.LocalState(v)}, asked...)
	for _, other := range svc.deps.Peers.All() {
		if !slices.ContainsFunc(asked, func(row api.VolumeNode) bool { return row.Node == other.Name }) {
			out = append(out, absentRow(other.Name, "the node is not present in the cluster"))
		}
	}
	slices.SortFunc(out, func(a, b api.VolumeNode) int { return cmp.Compare(a.Node, b.Node) })
	return out
}

// peerRow returns the row for another node's answer.
func peerRow(node string, row api.VolumeNode, err error) api.VolumeNode {
	var refused *api.Error
	switch {
	case errors.As(err, &refused):
		return absentRow(node, refused.Message)
	case err != nil:
		return absentRow(node, noAnswer)
	}
	row.Node = node
	row.TakenOffline = row.TakenOffline || oldwording.TakenOffline(row.Reason) // Until 0.10: 0.8 sends only the text.
	return row
}

const noAnswer = "the node does not answer"

func unknownVolume(node string) *api.Error {
	return api.Errorf(api.NotFound, "node %s does not know the volume yet", node)
}

func absentRow(node, why string) api.VolumeNode {
	return api.VolumeNode{Node: node, State: api.StateAbsent, Reason: why, StateReason: api.ReasonInWords(why)}
}

// LocalState returns the state of v on this node.
func (svc *Service) LocalState(v *volumes.Volume) api.VolumeNode {
	att, release := v.Borrow()
	if att == nil {
		row := absentRow(svc.deps.Node, v.OfflineReason())
		row.TakenOffline = new(v.Record()).OfflineOn(svc.deps.Node)
		return row
	}
	defer release()
	row := api.VolumeNode{Node: svc.deps.Node, Paths: v.DiskPaths(), Defragment: svc.defragmentStatus(v)}
	row.State, row.StateReason = att.State()
	row.Reason = row.ReasonText()
	row.Counters, row.FencingMethod = att.Counters(), att.Fencer.Method()
	row.DeviceSize, _ = att.DeviceSize()
	row.ReadCache = att.ReadCacheStatus()
	return row
}

// RegisterPeerRoutes serves the calls about volumes and mirrors.
func (svc *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	growCall.Serve(svc.deps.Peers, mux, svc.growLocal)
	rescanCall.Serve(svc.deps.Peers, mux, svc.rescanLocal)
	endlessQueueCall.Serve(svc.deps.Peers, mux, svc.deps.Attacher.LeaseWouldNotEnd)
	svc.registerMirrorRoutes(mux)
	convertCall.Serve(svc.deps.Peers, mux, svc.serveConvert)
	statesCall.Serve(svc.deps.Peers, mux, func(ctx context.Context, _ peers.None) (map[string]volumeReport, error) {
		return svc.localReports(ctx), nil
	})
	stateCall.Serve(svc.deps.Peers, mux, func(_ context.Context, in peers.ByID[peers.None]) (api.VolumeNode, error) {
		v := svc.deps.Volumes.ByID(in.ID)
		if v == nil {
			return api.VolumeNode{}, unknownVolume(svc.deps.Node)
		}
		return svc.LocalState(v), nil
	})
}
