package export

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/iscsi"
)

// SetTargetNodes serves PUT /v1/targets/{target}/nodes.
func (svc *Service) SetTargetNodes(ctx context.Context, name string, r api.TargetNodes) error {
	members := svc.deps.Exports.memberNames()
	named := slices.Compact(slices.Sorted(slices.Values(r.Nodes)))
	what := "it is offered on " + strings.Join(named, ", ")
	switch unknown := without(named, members); {
	case r.Count < 0 || r.Count > 0 && len(named) > 0:
		return api.Errorf(api.Invalid, "specify either node names or a positive number of nodes")
	case r.Count == 0 && len(named) == 0:
		what = "it is offered on all nodes"
	case len(members) == 0:
		return api.Errorf(api.Refused, "this node is not in a cluster, so there are no nodes to choose from")
	case len(unknown) > 0:
		return api.Errorf(api.NotFound, "there is no node %.64q that serves hosts", unknown[0]).
			WithHint("choose from %s", strings.Join(members, ", "))
	case r.Count > len(members):
		return api.Errorf(api.Invalid, "the number of nodes can be at most %d in this cluster", len(members))
	case r.Count > 0:
		what = fmt.Sprintf("it is offered on %d of the nodes", r.Count)
	}
	return svc.changeAccess(ctx, name, "target.nodes", what, func(t *records.Target) error {
		if r.Count > 0 {
			t.Nodes = subsetOf(t.Name, members, t.Nodes, r.Count)
		} else {
			t.Nodes = named
		}
		return nil
	})
}

// nodesOfNewAttachment returns the nodes for the new target of an attached image, or nil for all nodes. It prefers
// the nodes that reach the volume's disk.
func (svc *Service) nodesOfNewAttachment(volumeID, target string) []string {
	members := svc.deps.Exports.memberNames()
	if svc.deps.AttachmentNodes > 0 && len(members) > svc.deps.AttachmentNodes {
		var direct []string
		if m := svc.deps.Exports.deps.Membership.Current(); m != nil {
			view := m.View()
			direct = slices.DeleteFunc(slices.Clone(members), func(node string) bool { return !view.Eligible(node, volumeID) })
		}
		return subsetOf(target, members, direct, svc.deps.AttachmentNodes)
	}
	return nil
}

// memberNames returns the members that are not witnesses, or nil outside a cluster.
func (tbl *Table) memberNames() (names []string) {
	if m := tbl.deps.Membership.Current(); m != nil && m.Shared {
		for _, member := range m.Members() {
			if !member.Witness() {
				names = append(names, member.Name)
			}
		}
	}
	return names
}

// offeredNodes returns the nodes on which hosts are offered a target now, or nothing for all nodes.
func (tbl *Table) offeredNodes(t *records.Target) []string {
	m := tbl.deps.Membership.Current()
	if len(t.Nodes) == 0 || m == nil || !m.Shared {
		return nil
	}
	members := tbl.memberNames()
	present := m.View().Nodes
	volumeIDs := map[string]bool{}
	for _, l := range t.LUNs {
		volumeIDs[l.VolumeID] = true
	}
	serving := slices.DeleteFunc(slices.Clone(members), func(node string) bool {
		return len(present[node].Portals) == 0 || present[node].Draining
	})
	for _, id := range slices.Sorted(maps.Keys(volumeIDs)) {
		online := slices.DeleteFunc(slices.Clone(serving), func(node string) bool {
			_, known := present[node].Paths[id]
			_, offline := present[node].Detached[id]
			return !known || offline
		})
		if len(online) > 0 { // a volume that no node serves must not cost the other LUNs their substitutes
			serving = online
		}
	}
	offered := withStandIns(t.Name, subsetOf(t.Name, members, t.Nodes, len(t.Nodes)), serving)
	for _, h := range t.Hosts {
		// A host that is a node keeps its own portal. The CSI driver names a host FOLDER/NODE.
		if name := path.Base(h.Name); slices.Contains(members, name) {
			offered = append(offered, name)
		}
	}
	return offered
}

// publishSubset gives FilterPortals a target's new record.
func (tbl *Table) publishSubset(r records.Target) {
	if len(r.Nodes) == 0 {
		tbl.subsets.Delete(r.Name)
	} else {
		tbl.subsets.Store(r.Name, &r)
	}
}

// FilterPortals is the node's iscsi.PortalFilter. It reads only cached state.
func (tbl *Table) FilterPortals(target string, portals []iscsi.Peer) []iscsi.Peer {
	if strings.HasPrefix(target, temporaryPrefix) {
		return slices.DeleteFunc(slices.Clone(portals), func(p iscsi.Peer) bool { return p.Group != tbl.ownGroup() })
	}
	stored, _ := tbl.subsets.Load(target)
	t, found := stored.(*records.Target)
	m := tbl.deps.Membership.Current()
	if !found || m == nil {
		return portals
	}
	offered := tbl.offeredNodes(t)
	groups := map[uint16]bool{}
	for _, member := range m.Members() {
		groups[member.Number] = slices.Contains(offered, member.Name)
	}
	if left := slices.DeleteFunc(slices.Clone(portals), func(p iscsi.Peer) bool { return !groups[p.Group] }); len(left) > 0 {
		return left
	}
	return portals
}
