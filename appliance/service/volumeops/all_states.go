package volumeops

import (
	"context"
	"net/http"
	"sync"

	"lunar/appliance/api"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/datapath/protocol"
)

// statesCall returns localReports.
var statesCall = peers.Route[peers.None, map[string]volumeReport]{
	Method: http.MethodGet, Path: "/node/v1/volume-states", Timeout: peers.Timeout,
}

// volumeReport is what a node knows about one volume.
type volumeReport struct {
	State api.VolumeNode  `json:"state"`
	Space *protocol.Space `json:"space,omitempty"` // only from the coordinator
}

// nodeReports is a node's answer about all its volumes, by their IDs.
type nodeReports = peers.Result[map[string]volumeReport]

// VolumeDetails returns what Volume returns, for all volumes. It makes one query to each node.
func (svc *Service) VolumeDetails(ctx context.Context) []api.VolumeDetail {
	all := svc.deps.Volumes.All()
	if len(all) == 0 {
		return nil
	}
	answers := statesCall.OnOthers(ctx, svc.deps.Peers, nil)
	var asked sync.WaitGroup
	out := make([]api.VolumeDetail, len(all))
	for i, v := range all {
		asked.Go(func() { out[i] = svc.detailFrom(ctx, v, answers) })
	}
	asked.Wait()
	return out
}

func (svc *Service) detailFrom(ctx context.Context, v *volumes.Volume, answers []nodeReports) api.VolumeDetail {
	space := querySpace(ctx)
	coordinator := svc.deps.Failover.CoordinatorName(v)
	rows := make([]api.VolumeNode, len(answers))
	for i, a := range answers {
		report, known := a.Value[v.ID]
		err := a.Err
		if err == nil && !known {
			err = unknownVolume(a.Peer.Name)
		}
		rows[i] = peerRow(a.Peer.Name, report.State, err)
		if report.Space != nil {
			space = func(*volumes.Attachment) protocol.Space { return *report.Space }
		} else if a.Err != nil && a.Peer.Name == coordinator { // a second query would wait in vain too
			space = (*volumes.Attachment).LastSpace
		}
	}
	return api.VolumeDetail{Volume: svc.describeWith(v, space), Nodes: svc.withOtherRows(v, rows)}
}

// localReports returns this node's report on each volume, by its ID.
func (svc *Service) localReports(ctx context.Context) map[string]volumeReport {
	all := svc.deps.Volumes.All()
	var spaces map[string]*protocol.Space
	var asked sync.WaitGroup
	asked.Go(func() { spaces = volumes.Gather(ctx, all, stateLimit, svc.coordinatedSpace) })
	states := volumes.Gather(ctx, all, stateLimit, func(_ context.Context, v *volumes.Volume) api.VolumeNode {
		return svc.LocalState(v)
	})
	asked.Wait()
	reports := make(map[string]volumeReport, len(all))
	for _, v := range all {
		state, answered := states[v.ID]
		if !answered {
			state = absentRow(svc.deps.Node, noAnswer)
		}
		reports[v.ID] = volumeReport{State: state, Space: spaces[v.ID]}
	}
	return reports
}

// coordinatedSpace returns the space of a volume that this node coordinates, or nil.
func (svc *Service) coordinatedSpace(ctx context.Context, v *volumes.Volume) *protocol.Space {
	if c := svc.deps.Failover.LocalParts(v); c != nil {
		if space, err := c.Volume.Space(ctx); err == nil {
			return &space
		}
	}
	return nil
}
