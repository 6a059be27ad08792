package health

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
)

// assessVolumes adds the volumes, and in a cluster also their states on the other nodes.
func (c *Checker) assessVolumes(ctx context.Context, a *statusBuilder) {
	if a.NodesUp <= 1 || c.VolumeDetails == nil {
		a.volumes(c.Volumes(ctx))
		return
	}
	details := c.VolumeDetails(ctx)
	volumes := make([]api.Volume, len(details))
	for i := range details {
		volumes[i] = details[i].Volume
	}
	a.volumes(volumes, nil)
	a.otherNodes(details)
}

// otherNodes adds the problems of nodes whose access to a volume differs from this node's.
func (a *statusBuilder) otherNodes(details []api.VolumeDetail) {
	for i := range details {
		v := &details[i]
		for _, n := range v.Nodes {
			if n.Node != a.Node && !slices.Contains(a.down, n.Node) && (n.State != v.State || n.Reason != v.Reason) {
				lead := fmt.Sprintf("on node %s volume %s", n.Node, v.Name)
				a.explain(problemkind.VolumeAlarm, v.Name, lead, n.State, n.StateReason)
			}
		}
	}
}

func (a *statusBuilder) networks(all api.Networks, err error) {
	if a.addError(problemkind.NetworksUnknown, err) {
		a.unknown = append(a.unknown, problemkind.NetworkDown.KeyPrefix())
		return
	}
	for _, r := range all.FallbackRoutes {
		a.addf(problemkind.NodeNoNetwork, named(r.Peer), "node %s shares no working network with %s, and is reached at %s on %s",
			r.Peer, all.Node, r.Address, r.Interface)
	}
	for i := range all.Networks {
		w := &all.Networks[i]
		if !w.CarriesCluster() || w.State != api.NetworkDown && w.State != api.NetworkPartitioned {
			continue
		}
		if len(w.Faults) == 0 {
			a.addf(problemkind.NetworkDown, named(w.Name), "network %s is %s", w.Name, w.State)
		}
		for _, fault := range w.Faults {
			kind := problemkind.NetworkMTU
			if fault.Kind == api.FaultIPv6 {
				kind = problemkind.NetworkNoIPv6
			}
			a.addf(kind, named(w.Name), "network %s is %s: %s", w.Name, w.State, fault.Text)
		}
	}
}

// networksOfRemainingNodes adds the networks that fail even between nodes that are up. Without it, a node in
// maintenance would hide such a failure for a day.
func (a *statusBuilder) networksOfRemainingNodes(all api.Networks) {
	remains := func(m api.NetworkMember) bool { return m.Node != all.Node && !slices.Contains(a.down, m.Node) }
	a.networks(api.Networks{Networks: slices.DeleteFunc(all.Networks, func(w api.Network) bool {
		return w.State != api.NetworkDown || !slices.ContainsFunc(w.Members, remains)
	})}, nil)
}

// nodeDown adds the problem of a node that is down or silent. Planned maintenance is only a notice.
func (a *statusBuilder) nodeDown(n *api.Node) {
	state := strings.ToLower(string(n.State))
	switch {
	case n.Maintenance:
		a.addf(problemkind.NodeMaintenance, named(n.Name), "node %s is %s for maintenance", n.Name, state)
	case n.Draining:
		a.addf(problemkind.NodeDown, named(n.Name), "node %s is %s, and was drained more than a day ago", n.Name, state)
	default:
		a.addf(problemkind.NodeDown, named(n.Name), "node %s is %s", n.Name, state)
	}
}
