package volumeops

import (
	"context"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/fence"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/problemkind"
	"lunar/datapath/device"
)

// endlessQueueCall takes a WWID, and returns the node's result of LeaseWouldNotEnd.
var endlessQueueCall = peers.Route[string, bool]{Path: "/node/v1/fencing/endless-queue", Timeout: 3 * peers.Timeout}

// checkFencingSetting checks r.AllowUnfenced against the nodes, or removes it from r if the record has that value.
func (svc *Service) checkFencingSetting(
	ctx context.Context, v *volumes.Volume, record *records.Volume, r *api.ChangeVolume,
) error {
	if r.AllowUnfenced == nil {
		return nil
	}
	if err := refuseMirror(v, "it needs no fencing"); err != nil {
		return err
	}
	if record.AllowUnfenced == *r.AllowUnfenced {
		r.AllowUnfenced = nil
		return nil
	}
	return svc.checkFencingChange(ctx, v, *r.AllowUnfenced)
}

// checkFencingChange refuses a change after which nodes would use different methods, or none.
func (svc *Service) checkFencingChange(ctx context.Context, v *volumes.Volume, allow bool) error {
	view, err := svc.deps.Membership.Current().Elections.View(ctx)
	if err != nil {
		return err
	}
	shared := len(svc.deps.Membership.Current().Others()) > 0
	hasDevices, err := svc.allHaveFenceDevices(ctx)
	if err != nil {
		return err
	}
	for _, n := range svc.NodeStates(ctx, v) {
		_, takesPart := view.Nodes[n.Node].Paths[v.ID]
		switch method := fence.Method(n.FencingMethod); {
		case takesPart && n.State == api.StateAbsent:
			return api.Errorf(api.Unavailable, "node %s did not report how it fences volume %s: %s",
				n.Node, v.Name(), n.Reason).WithHint("try again")
		case allow && method == fence.Reservations:
			return api.Errorf(api.Refused, "node %s fences volume %s by reservations, which block other nodes",
				n.Node, v.Name()).WithHint("give every node a path with reservations")
		case !allow && method == fence.Lease && shared && !hasDevices:
			return api.Errorf(api.Busy, "node %s fences volume %s by lease", n.Node, v.Name()).
				WithHint("first give each node a fence device that passes its test, "+
					"or a fence agent and a restart; or, for a LUN that has "+
					"reservations, run `lunarctl volume offline %s` on every node", v.Name())
		}
	}
	if allow {
		return svc.checkLeaseEnds(ctx, v.Record().WWID)
	}
	return nil
}

// checkFenceable refuses a volume's new disk if its nodes could not be fenced.
func (svc *Service) checkFenceable(ctx context.Context, r api.AddVolume, dev *device.Device) error {
	if err := svc.deps.Attacher.CheckFenceable(ctx, r, dev.Path); err != nil || !r.AllowUnfenced {
		return err
	}
	return svc.checkLeaseEnds(ctx, dev.WWID)
}

// checkLeaseEnds refuses the lease method for a LUN if a failover would wait forever for queued writes. A node that
// does not answer is no obstacle, because the method may be needed to take over from that node.
func (svc *Service) checkLeaseEnds(ctx context.Context, wwid string) error {
	if !svc.deps.Membership.Current().Shared {
		return nil
	}
	endless, err := svc.deps.Attacher.LeaseWouldNotEnd(ctx, wwid)
	if err != nil {
		return err
	}
	var nodes []string
	if endless {
		nodes = append(nodes, svc.deps.Node)
	}
	for _, answer := range endlessQueueCall.OnOthers(ctx, svc.deps.Peers, wwid) {
		if answer.Err == nil && answer.Value {
			nodes = append(nodes, answer.Peer.Name)
		}
	}
	if len(nodes) == 0 {
		return nil
	}
	slices.Sort(nodes)
	return api.Errorf(api.Refused, "multipath on %s queues I/O to the disk without a time limit, so with the lease "+
		"method a failover from a dead machine would never finish", strings.Join(nodes, ", ")).
		WithHint(problemkind.LimitQueueing)
}

// allHaveFenceDevices reports whether every storage node has a confirmed fence device.
func (svc *Service) allHaveFenceDevices(ctx context.Context) (bool, error) {
	agents := svc.deps.Attacher.FenceAgents()
	if err := agents.Stored.Refresh(ctx); err != nil {
		return false, err
	}
	missing := slices.ContainsFunc(svc.deps.Membership.Current().Members(), func(m records.Member) bool {
		return !m.Witness() && !agents.HasConfirmedDevice(ctx, m.Name)
	})
	return !missing, nil
}
