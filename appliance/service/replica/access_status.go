package replica

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/peers"
)

// heldCall returns the IDs of the replicas whose LUNs a node holds under the strict policy.
var heldCall = peers.Route[peers.None, []string]{
	Method: http.MethodGet, Path: "/node/v1/replicas/held", Timeout: peers.Timeout,
}

// accessNote explains an access that is not the usual one.
func accessNote(r *records.Replica, access api.ReplicaAccess) string {
	switch access {
	case api.ReplicaClosed:
		return "the LUNs are unavailable, so that no host writes to both sites"
	case api.ReplicaUnbroken:
		return fmt.Sprintf("the LUNs are unavailable to new sessions, and to hosts that log in at site %s", r.Site)
	case api.ReplicaAsking:
		return fmt.Sprintf("the LUNs are unavailable while site %s is asked whether it has taken over", r.Site)
	case api.ReplicaWaiting:
		return fmt.Sprintf("the LUNs are unavailable until site %s confirms that it has not taken over", r.Site)
	case api.ReplicaTakingOver:
		return fmt.Sprintf("the LUNs are unavailable for a few seconds, until site %s has yielded to this site", r.Site)
	case api.ReplicaPreferred:
		return fmt.Sprintf("site %s may still serve the same disks: remove its portals from the hosts", r.Site)
	case api.ReplicaUnconfirmed:
		return fmt.Sprintf("the LUNs are served on non-optimized paths, without confirmation from site %s", r.Site)
	default:
		return ""
	}
}

// describeAccess adds what this node offers to hosts.
func (svc *Service) describeAccess(r *records.Replica, out *api.Replica) {
	access := svc.guard.accessOf(r)
	out.Strict, out.Access, out.AccessNote = r.Strict, access, accessNote(r, access)
	if err := svc.placedRecord(r).CheckHome(); err != nil {
		out.Displaced, out.Problem = true, err.Error()
	}
}

// held returns the IDs of the replicas whose LUNs this node holds under the strict policy.
func (g *hostGuard) held() (ids []string) {
	g.mu.Lock()
	var all []*records.Replica
	for _, guarded := range g.replicas {
		all = append(all, guarded.record)
	}
	g.mu.Unlock()
	for _, r := range all {
		if g.accessOf(r) == api.ReplicaWaiting {
			ids = append(ids, r.ID)
		}
	}
	return ids
}

// heldElsewhere returns, by the IDs of replicas, another node that holds their LUNs. It asks only if one is strict.
func (svc *Service) heldElsewhere(ctx context.Context, all []records.Replica) map[string]string {
	if !slices.ContainsFunc(all, func(r records.Replica) bool { return r.Strict }) {
		return nil
	}
	nodes := map[string]string{}
	for _, reply := range heldCall.OnOthers(ctx, svc.deps.Peers, nil) {
		for _, id := range reply.Value {
			nodes[id] = reply.Peer.Name
		}
	}
	return nodes
}

// noteHeld shows that another node, which may be "", holds a replica's LUNs.
func noteHeld(r *records.Replica, out *api.Replica, node string) {
	if node != "" && engineRecord(r).InCharge() && out.Access != api.ReplicaWaiting {
		out.Access, out.AccessNote = api.ReplicaWaiting, "on node "+node+", "+accessNote(r, api.ReplicaWaiting)
	}
}
