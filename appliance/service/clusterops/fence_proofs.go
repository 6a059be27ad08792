package clusterops

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/lease"
	"lunar/internal/clock"
)

// maxFenceRounds bounds how often a fencing follows volumes to their next coordinators.
const maxFenceRounds = 4

// fenceNode ends a node's terms and has the coordinator of each volume fence it. It returns the
// proofs by volume ID, and a message for each proof that is missing.
func (svc *Service) fenceNode(
	ctx context.Context, o failover.FenceRequest,
) (proofs map[string]string, unproven []string, err error) {
	if o.Incarnation == 0 {
		return nil, nil, nil // it never reached a volume
	}
	e, err := svc.deps.Membership.Elections(ctx)
	if err != nil {
		return nil, nil, err
	}
	remaining, err := e.Suspect(ctx, o.Node, o.Incarnation, "an administrator requested its fencing")
	if err != nil {
		return nil, nil, err
	}
	evicted := time.Now()
	// No takeover should go on waiting for the node's return.
	err = svc.deps.DB.RecordFencing(ctx, elections.Fencing{Node: o.Node, Incarnation: o.Incarnation, Urgent: true})
	if err != nil {
		return nil, nil, err
	}
	view := awaitTakeovers(ctx, e, func(v *elections.View) bool {
		return len(coordinatedBy(v, o.Node)) == 0 && allServed(v)
	})
	if view == nil {
		unproven = []string{"the volumes that it coordinated have no other coordinator yet; see `lunarctl volume list`"}
	}
	o.Spent = failover.SpentTTL(remaining, time.Since(evicted))
	proofs, notes := svc.collectProofs(ctx, e, view, o)
	unproven = append(unproven, notes...)
	if len(unproven) > 0 && remaining > 0 { // no term waits for a node that is then evicted by force, or for its cache
		err = clock.Sleep(ctx, remaining-time.Since(evicted))
	}
	return proofs, unproven, err
}

// collectProofs asks the coordinators to fence a node. view is the state before the first request, or nil if some
// volume is not served.
//
// Neither coordinator answers for a volume that moves between their answers. Such moves are likely, because the
// coordinators are rebalanced after the takeovers. So the volume's next coordinator is asked in another round.
func (svc *Service) collectProofs(
	ctx context.Context, e *elections.Coordinators, view *elections.View, o failover.FenceRequest,
) (proofs map[string]string, unproven []string) {
	proofs = map[string]string{}
	failed := map[string]string{}
	began, spent := time.Now(), o.Spent
	for round := 1; ; round++ {
		o.Spent = spent + time.Since(began)
		answer, notes := svc.fenceEverywhere(ctx, o)
		unproven = append(unproven, notes...)
		maps.Copy(proofs, answer.Proofs)
		maps.Copy(failed, answer.Failed)
		o.Volumes = svc.unansweredVolumes(proofs, failed)
		if len(o.Volumes) == 0 || len(notes) > 0 || view == nil || round == maxFenceRounds {
			break
		}
		before := view
		view = awaitTakeovers(ctx, e, func(v *elections.View) bool { return haveNewTerms(before, v, o.Volumes) })
		hasCoordinator := func(id string) bool { return view.Assignments[id].Coordinator != nil }
		if view == nil || !slices.ContainsFunc(o.Volumes, hasCoordinator) {
			break
		}
	}
	for id := range proofs { // one proof is enough
		delete(failed, id)
	}
	for id, reason := range failed {
		unproven = append(unproven,
			fmt.Sprintf("it is not fenced from volume %s: %s", svc.deps.Volumes.NameOf(id), reason))
	}
	for _, id := range o.Volumes {
		unproven = append(unproven,
			fmt.Sprintf("it is not fenced from volume %s, which no node coordinates now", svc.deps.Volumes.NameOf(id)))
	}
	return proofs, unproven
}

// unansweredVolumes lists the IDs of the volumes that have neither a proof nor a failure.
func (svc *Service) unansweredVolumes(proofs, failed map[string]string) (ids []string) {
	for _, v := range svc.deps.Volumes.All() {
		_, hasFailed := failed[v.ID]
		if _, proven := proofs[v.ID]; !proven && !hasFailed {
			ids = append(ids, v.ID)
		}
	}
	return ids
}

// awaitTakeovers returns the first view that done accepts, or nil after a timeout. It outlasts database errors.
func awaitTakeovers(ctx context.Context, e *elections.Coordinators, done func(*elections.View) bool) *elections.View {
	ctx, cancel := context.WithTimeout(ctx, nodeEvictLimit)
	defer cancel()
	for range clock.NowAndTicks(ctx, lease.NodePoll) {
		view, err := e.View(ctx)
		if err == nil && done(view) {
			return view
		}
	}
	return nil
}

// haveNewTerms reports whether each of the volumes that some node can take is served in another term than before.
func haveNewTerms(before, now *elections.View, ids []string) bool {
	for _, id := range ids {
		a := now.Assignments[id]
		isOpen := a.Coordinator != nil && a.Coordinator.State == elections.StateOpen
		if len(now.Rank(id)) > 0 && (!isOpen || a.Term == before.Assignments[id].Term) {
			return false
		}
	}
	return true
}

// fenceEverywhere sends the request to all nodes but the one to be fenced, and merges the results.
// It returns a note for each present node that did not answer.
func (svc *Service) fenceEverywhere(
	ctx context.Context, o failover.FenceRequest,
) (all failover.FenceResult, notes []string) {
	ctx, cancel := context.WithTimeout(ctx, fenceLimit)
	defer cancel()
	began := time.Now()
	view := svc.deps.Membership.LastView(ctx)
	all = svc.deps.Failover.FenceHere(ctx, o)
	o.Spent += time.Since(began) // so that the other nodes do not wait for the same part of the lease again
	others := slices.DeleteFunc(svc.deps.Peers.All(), func(m records.Member) bool {
		_, present := view.Nodes[m.Name]
		return m.Name == o.Node || len(o.Volumes) > 0 && !present // a silent node must not delay every round
	})
	for _, h := range fenceCall.OnEach(ctx, svc.deps.Peers, others, o) {
		if _, present := view.Nodes[h.Peer.Name]; h.Err != nil && present {
			notes = append(notes, fmt.Sprintf("node %s did not confirm the fencing: %v", h.Peer.Name, h.Err))
		}
		maps.Copy(all.Proofs, h.Value.Proofs)
		for id, reason := range h.Value.Failed {
			all.Failed[id] = cmp.Or(all.Failed[id], reason)
		}
	}
	return all, notes
}
