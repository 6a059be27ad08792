package clusterops

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
)

// fenceLimit bounds fenceCall.
const fenceLimit = 2 * time.Minute

// fenceCall fences a node from the volumes that the callee coordinates.
var fenceCall = peers.Route[failover.FenceRequest, failover.FenceResult]{Path: "/node/v1/fence", Timeout: fenceLimit}

// Time limits for a node's volumes to get other coordinators.
const (
	nodeDrainLimit = 2 * time.Minute
	nodeEvictLimit = time.Minute
)

// Nodes serves GET /v1/nodes.
func (svc *Service) Nodes(ctx context.Context) ([]api.Node, error) {
	c, err := svc.Cluster(ctx)
	if err == nil && len(c.Nodes) == 0 {
		err = api.Errorf(api.Unavailable, "the cluster members cannot be determined: %s", c.Reason)
	}
	return c.Nodes, err
}

// DescribeNodes combines the members' status and the election view into one row per node.
func (svc *Service) DescribeNodes(st *members.Status, view *elections.View) []api.Node {
	nodes := st.Members
	if st.ID == "" {
		nodes = []members.MemberStatus{svc.deps.Membership.StandaloneStatus()}
	}
	out := make([]api.Node, len(nodes))
	for i := range nodes {
		m := &nodes[i]
		p, present := view.Nodes[m.Name]
		drain, drained := view.Drains[m.Name]
		out[i] = api.Node{
			Name: m.Name, Number: m.Number, Role: m.Role, Vote: string(m.RaftRole), Leader: m.Name == st.Leader, Address: m.Address,
			Portals: p.Portals, Answers: m.Alive, Present: present, Incarnation: p.Incarnation, Draining: drained,
			Maintenance: drained && inMaintenance(drain.Since), Coordinates: p.Coordinates, Joined: m.Joined, Features: m.Features,
		}
		out[i].State = nodeState(m, &out[i])
	}
	return out
}

func nodeState(m *members.MemberStatus, n *api.Node) api.NodeState {
	switch {
	case m.Leaving:
		return api.NodeLeaving
	case !n.Present && !(m.Witness() && n.Answers): // a witness has no session
		return api.NodeDown
	case n.Draining && n.Coordinates > 0:
		return api.NodeDraining
	case n.Draining:
		return api.NodeDrained
	case !n.Answers:
		return api.NodeSilent
	}
	return api.NodeUp
}

// Node serves GET /v1/nodes/{node}.
func (svc *Service) Node(ctx context.Context, name string) (api.NodeDetail, error) {
	all, err := svc.Nodes(ctx)
	if err != nil {
		return api.NodeDetail{}, err
	}
	i := slices.IndexFunc(all, func(m api.Node) bool { return m.Name == name })
	if i < 0 {
		return api.NodeDetail{}, nodeNotFound(name)
	}
	out, view := api.NodeDetail{Node: all[i], Volumes: []api.NodePath{}}, svc.deps.Membership.LastView(ctx)
	for _, v := range svc.deps.Volumes.All() {
		r := v.Record()
		c := view.Assignments[r.ID].Coordinator
		out.Volumes = append(out.Volumes, api.NodePath{
			Volume: r.Name, Path: view.Eligible(name, r.ID), Coordinates: c != nil && c.Node == name,
			Mirrored: r.Mirrored(),
		})
	}
	r, err := svc.readRedundancy(ctx, all, view)
	if err != nil {
		return out, operation.APIError(err)
	}
	out.Outages = r.outagesWithout(name)
	return out, nil
}

func nodeNotFound(name string) error {
	return api.Errorf(api.NotFound, "there is no node %q", name).WithHint("`lunarctl node list` shows the nodes")
}

// member returns a node's record from the cluster database.
func (svc *Service) member(ctx context.Context, name string) (records.Member, error) {
	if svc.deps.DB.InCluster() == "" {
		return records.Member{}, operation.APIError(fmt.Errorf("node %s: %w", name, members.ErrAlone))
	}
	m, err := svc.deps.DB.Member(ctx, name)
	if errors.Is(err, store.ErrNotFound) {
		return m, nodeNotFound(name)
	}
	return m, operation.APIError(err)
}

// DrainNode serves POST /v1/nodes/{node}/drain. It waits until the node's volumes have moved, except those that no
// other node can take. If the wait times out, the drain continues in the background. A drain announces a stop, so
// without force it refuses a node that cannot be spared.
func (svc *Service) DrainNode(ctx context.Context, name string, force bool) (api.Drained, error) {
	out := api.Drained{Node: name, Moved: []string{}}
	if _, err := svc.member(ctx, name); err != nil {
		return out, err
	}
	e, err := svc.deps.Membership.Elections(ctx)
	if err != nil {
		return out, err
	}
	var before *elections.View
	err = e.Drain(ctx, name, func(view *elections.View) error {
		before = view
		if force {
			return nil
		}
		return svc.checkSpare(ctx, view, name)
	})
	if err != nil {
		return out, operation.APIError(err)
	}
	ctx, job := svc.deps.Jobs.Start(ctx, "node.drain", name, 0)
	defer svc.deps.Jobs.End(job)
	after, err := svc.awaitDrained(ctx, e, name)
	if err != nil {
		return out, err
	}
	for id, s := range before.Assignments {
		if s.Coordinator == nil || s.Coordinator.Node != name {
			continue
		}
		if c := after.Assignments[id].Coordinator; c != nil && c.Node == name {
			out.Stay = append(out.Stay, svc.deps.Volumes.NameOf(id))
		} else {
			out.Moved = append(out.Moved, svc.deps.Volumes.NameOf(id))
		}
	}
	slices.Sort(out.Stay)
	slices.Sort(out.Moved)
	svc.deps.Events.Record(ctx, records.Event{Kind: "node.drain",
		Text: fmt.Sprintf("node %s is drained: %s moved, %d not moved because no other node can take over",
			name, words.Count(len(out.Moved), "volume"), len(out.Stay))})
	return out, nil
}

func (svc *Service) awaitDrained(ctx context.Context, e *elections.Coordinators, name string) (*elections.View, error) {
	view, err := lease.AwaitView(ctx, e, nodeDrainLimit, func(view *elections.View) bool {
		moving := slices.DeleteFunc(coordinatedBy(view, name), func(id string) bool { return !othersCanTake(view, id, name) })
		return len(moving) == 0 && allServed(view)
	})
	if lease.IsViewTimeout(err) {
		return nil, api.Errorf(api.Busy, "node %s still coordinates %s; the moves continue",
			name, words.Count(len(coordinatedBy(view, name)), "volume")).
			WithHint("`lunarctl node show %s` shows the progress; `lunarctl node resume %s` cancels the drain",
				name, name)
	}
	return view, operation.APIError(err)
}

// coordinatedBy lists the volumes that a node coordinates.
func coordinatedBy(v *elections.View, node string) []string {
	var out []string
	for id, s := range v.Assignments {
		if s.Coordinator != nil && s.Coordinator.Node == node {
			out = append(out, id)
		}
	}
	return out
}

// allServed reports whether every volume that some node can take has a serving coordinator.
func allServed(v *elections.View) bool {
	for id, s := range v.Assignments {
		if len(v.Rank(id)) > 0 && (s.Coordinator == nil || s.Coordinator.State != elections.StateOpen) {
			return false
		}
	}
	return true
}

func othersCanTake(v *elections.View, volumeID, node string) bool {
	return slices.ContainsFunc(v.Rank(volumeID), func(o string) bool { return o != node && !v.Nodes[o].Draining })
}

// ResumeNode serves POST /v1/nodes/{node}/resume.
func (svc *Service) ResumeNode(ctx context.Context, name string) error {
	if _, err := svc.member(ctx, name); err != nil {
		return err
	}
	e, err := svc.deps.Membership.Elections(ctx)
	if err == nil {
		err = e.Resume(ctx, name)
	}
	if err != nil {
		return operation.APIError(err)
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "node.resume", Text: fmt.Sprintf("node %s may coordinate volumes again", name)})
	return nil
}

// EvictNode serves DELETE /v1/nodes/{node}. It fences the node from every volume and then removes it from the cluster.
// A live node may start a new incarnation in between, which is then fenced too.
func (svc *Service) EvictNode(ctx context.Context, name string, force bool) (api.Evicted, error) {
	out := api.Evicted{Node: name, Fenced: []string{}}
	m, err := svc.member(ctx, name)
	if err != nil {
		return out, err
	}
	if err := svc.checkCanEvict(ctx, name, force); err != nil {
		return out, err
	}
	defer svc.deps.Jobs.End(svc.deps.Jobs.Begin("node.evict", name, 0))
	first, err := svc.incarnationOf(ctx, name)
	if err != nil {
		return out, operation.APIError(err)
	}
	proofs, unproven, err := svc.fenceNode(ctx, failover.FenceRequest{Node: name, Number: m.Number, Incarnation: first})
	if err != nil {
		return out, operation.APIError(err)
	}
	if len(unproven) > 0 && !force {
		return out, api.Errorf(api.Refused, "node %s was not evicted: %s", name, unproven[0]).
			WithForceHint(
				"make sure that it is powered off, then use --force: a node that still writes would destroy data")
	}
	if err := svc.deps.DB.Evict(ctx, name); err != nil {
		return out, operation.APIError(err)
	}
	ctx = context.WithoutCancel(ctx)
	last, err := svc.incarnationOf(ctx, name)
	if err == nil && last != first {
		var notes []string
		proofs, notes, err = svc.fenceNode(ctx, failover.FenceRequest{Node: name, Number: m.Number, Incarnation: last})
		unproven = append(unproven, notes...)
	}
	if err != nil {
		unproven = append(unproven, "it may be running again: "+err.Error())
	}
	for id, proof := range proofs {
		out.Fenced = append(out.Fenced, svc.deps.Volumes.NameOf(id)+": "+proof)
	}
	slices.Sort(out.Fenced)
	out.Notes = unproven
	svc.deps.Events.Record(ctx, records.Event{Kind: "node.evict",
		Text: fmt.Sprintf("node %s was evicted, fenced from %s", name, words.Count(len(out.Fenced), "volume"))})
	return out, nil
}

func (svc *Service) checkCanEvict(ctx context.Context, name string, force bool) error {
	if name == svc.deps.Node {
		return api.Errorf(api.Invalid, "node %s cannot evict itself", name).
			WithHint("use `lunarctl cluster leave` there")
	}
	if !force {
		if err := svc.checkNoLastCopy(ctx, name); err != nil {
			return err
		}
	}
	all, err := svc.Nodes(ctx)
	if err != nil {
		return err
	}
	for i := range all {
		if m := &all[i]; m.Name == name && (m.Answers || m.Present) && !force {
			return api.Errorf(api.Refused, "node %s is alive", name).
				WithForceHint(
					"to remove it cleanly, run `lunarctl cluster leave` there; `--force` fences it, and the " +
						"I/O of its initiators fails")
		}
	}
	return nil
}

func (svc *Service) incarnationOf(ctx context.Context, name string) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	defer cancel()
	return svc.deps.DB.LastIncarnation(ctx, name)
}

// RegisterPeerRoutes answers other nodes' requests to fence a node, and to stop.
func (svc *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	stopCall.Serve(svc.deps.Peers, mux, svc.serveStop)
	fenceCall.Serve(svc.deps.Peers, mux,
		func(ctx context.Context, o failover.FenceRequest) (failover.FenceResult, error) {
			if o.Node == "" || o.Node == svc.deps.Node {
				return failover.FenceResult{}, api.Errorf(api.Invalid, "node %s cannot fence %q", svc.deps.Node, o.Node)
			}
			svc.deps.Log.Warn("a node is fenced by another's order", "node", o.Node, "by", peers.Caller(ctx))
			return svc.deps.Failover.FenceHere(ctx, o), nil
		})
}
