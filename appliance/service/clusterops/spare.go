package clusterops

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/members"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/export"
)

// maxNamed bounds the volumes or hosts that one sentence lists.
const maxNamed = 5

// redundancy is what decides whether a node can stop without an outage. A node that is drained or stopping
// is no substitute for another node.
type redundancy struct {
	nodes    []api.Node
	presence map[string]elections.Presence
	paths    map[string][]string // by a volume's name: the nodes that reach its disk
	copies   map[string][]string // by a mirrored volume's name: the nodes that can serve it from their copies
	targets  map[string][]string // by a target's name: the IDs of its volumes
	sessions api.Sessions
}

// newRedundancy takes the disk paths and the mirrors' copies from view. nameOf returns a volume's name.
func newRedundancy(nodes []api.Node, view *elections.View, nameOf func(id string) string) *redundancy {
	r := &redundancy{
		nodes: nodes, presence: view.Nodes,
		paths: map[string][]string{}, copies: map[string][]string{}, targets: map[string][]string{},
	}
	for id := range view.Assignments {
		if _, mirrored := view.Mirrors[id]; mirrored {
			r.copies[nameOf(id)] = view.Rank(id)
		} else {
			r.paths[nameOf(id)] = view.Rank(id)
		}
	}
	return r
}

// readRedundancy takes the disk paths from view, and asks the nodes for their sessions.
func (svc *Service) readRedundancy(ctx context.Context, nodes []api.Node, view *elections.View) (*redundancy, error) {
	r := newRedundancy(nodes, view, svc.deps.Volumes.NameOf)
	targets, err := svc.deps.DB.Targets(ctx)
	if err != nil {
		return nil, err
	}
	for i := range targets {
		for _, lun := range targets[i].LUNs {
			r.targets[targets[i].Name] = append(r.targets[targets[i].Name], lun.VolumeID)
		}
	}
	r.sessions = svc.deps.Sessions.OnPresentNodes(ctx)
	return r, nil
}

// serves reports whether a volume is online on a node, with or without a path to its disk.
func (r *redundancy) serves(node, volumeID string) bool {
	_, known := r.presence[node].Paths[volumeID]
	_, offline := r.presence[node].Detached[volumeID]
	return known && !offline
}

// replaces reports whether the session's node serves each LUN of its target that the named node serves.
func (r *redundancy) replaces(s *api.Session, name string) bool {
	return !slices.ContainsFunc(r.targets[s.Target], func(id string) bool { return r.serves(name, id) && !r.serves(s.Node, id) })
}

// outagesWithout returns what would fail if the named node stopped, in sentences.
// A single node has no substitute, so nothing is gained by postponing its stop.
func (r *redundancy) outagesWithout(name string) []string {
	if len(r.nodes) < 2 {
		return nil
	}
	staying := map[string]bool{}
	for i := range r.nodes {
		n := &r.nodes[i]
		staying[n.Name] = n.Name != name && n.State == api.NodeUp && !r.presence[n.Name].Stopping
	}
	all := []string{
		r.quorumOutage(name, staying), r.volumeOutage(name, staying), r.mirrorOutage(name, staying),
		r.hostOutage(name, staying),
	}
	return slices.DeleteFunc(all, func(text string) bool { return text == "" })
}

func (r *redundancy) quorumOutage(name string, staying map[string]bool) string {
	voters, left, votes := 0, 0, false
	var missing []string
	for i := range r.nodes {
		n := &r.nodes[i]
		if n.Vote != string(members.RaftVoter) {
			continue
		}
		voters++
		switch {
		case n.Name == name:
			votes = n.Answers
		case staying[n.Name]:
			left++
		case r.presence[n.Name].Stopping:
			missing = append(missing, n.Name+" is stopping")
		default:
			missing = append(missing, n.Name+" is "+strings.ToLower(string(n.State)))
		}
	}
	switch {
	case !votes || left > voters/2:
		return ""
	case len(missing) == 0:
		return "the cluster would lose its quorum, since it has only " + words.Count(voters, "voter")
	}
	return "the cluster would lose its quorum, since " + strings.Join(missing, " and ")
}

// strandedVolumes returns the volumes that the named node can coordinate, and no staying node can.
func strandedVolumes(candidates map[string][]string, name string, staying map[string]bool) (lost []string) {
	for volume, nodes := range candidates {
		if slices.Contains(nodes, name) && !slices.ContainsFunc(nodes, func(n string) bool { return staying[n] }) {
			lost = append(lost, volume)
		}
	}
	return lost
}

func (r *redundancy) volumeOutage(name string, staying map[string]bool) string {
	lost := strandedVolumes(r.paths, name, staying)
	if len(lost) == 0 {
		return ""
	}
	return "no node would reach the disk of " + listSome(lost)
}

func (r *redundancy) hostOutage(name string, staying map[string]bool) string {
	if slices.Contains(r.sessions.Silent, name) {
		return "its hosts are unknown, since it does not answer"
	}
	type login struct{ initiator, target string }
	elsewhere := map[login]bool{}
	for i := range r.sessions.Sessions {
		if s := &r.sessions.Sessions[i]; staying[s.Node] && r.replaces(s, name) {
			elsewhere[login{s.Initiator, s.Target}] = true
		}
	}
	lost := map[string]bool{}
	for i := range r.sessions.Sessions {
		if s := &r.sessions.Sessions[i]; s.Node == name && s.Target != "" && !elsewhere[login{s.Initiator, s.Target}] {
			host := s.Initiator
			if id, ok := export.TemporaryID(s.Target); ok {
				host += " (until `lunarctl backup unmap " + id + "`)"
			}
			lost[host] = true
		}
	}
	if len(lost) == 0 {
		return ""
	}
	return fmt.Sprintf("%s would lose the last path to a target: %s",
		words.Count(len(lost), "host"), listSome(slices.Collect(maps.Keys(lost))))
}

// listSome sorts names, and joins the first maxNamed.
func listSome(names []string) string {
	slices.Sort(names)
	if more := len(names) - maxNamed; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamed], ", "), more)
	}
	return strings.Join(names, ", ")
}

// checkSpare refuses if the named node cannot stop without an outage.
func (svc *Service) checkSpare(ctx context.Context, view *elections.View, name string) error {
	st, err := svc.deps.DB.Status(ctx)
	if err != nil {
		return err
	}
	r, err := svc.readRedundancy(ctx, svc.DescribeNodes(&st, view), view)
	if err != nil {
		return err
	}
	if outages := r.outagesWithout(name); len(outages) > 0 {
		return api.NotSpare(name, outages)
	}
	return nil
}
