package export

import (
	"cmp"
	"context"
	"maps"
	"net"
	"net/http"
	"slices"

	"lunar/appliance/cluster/records"
)

// portalsFor returns the portals of the present nodes on which a target is offered. Nodes with direct access to the
// volume come first. Among equals the order depends on the target, which spreads the initiators that use only
// the first portal.
func (svc *Service) portalsFor(ctx context.Context, volumeID string, t *records.Target) []string {
	m := svc.deps.Exports.deps.Membership.Current()
	if m == nil || !m.Shared {
		return svc.ownPortals(ctx)
	}
	view := m.View()
	rank := func(node string) int {
		r := 2 * int(svc.deps.Exports.peerAccessState(view, volumeID, node))
		if view.Nodes[node].Draining {
			r++
		}
		return r
	}
	offered := svc.deps.Exports.offeredNodes(t)
	nodes := rankNodes(t.Name, slices.DeleteFunc(slices.Collect(maps.Keys(view.Nodes)), func(node string) bool {
		return len(offered) > 0 && !slices.Contains(offered, node)
	}))
	slices.SortStableFunc(nodes, func(a, b string) int { return cmp.Compare(rank(a), rank(b)) })
	var out []string
	for _, node := range nodes {
		out = append(out, view.Nodes[node].Portals...)
	}
	if len(out) == 0 {
		return svc.ownPortals(ctx)
	}
	return out
}

// ownPortals returns this node's portals. As in discovery, a wildcard stands for the address to
// which the caller has connected.
func (svc *Service) ownPortals(ctx context.Context) []string {
	called := net.IPv4(127, 0, 0, 1)
	if a, ok := ctx.Value(http.LocalAddrContextKey).(*net.TCPAddr); ok {
		called = a.IP
	}
	return svc.ownPortalsAt(called)
}

func (svc *Service) ownPortalsAt(called net.IP) []string {
	if len(svc.deps.Advertised) > 0 {
		return svc.deps.Advertised
	}
	out := []string{}
	for _, portal := range svc.deps.Front.Portals() {
		if a, ok := portal.(*net.TCPAddr); ok && (a.IP == nil || a.IP.IsUnspecified()) {
			portal = &net.TCPAddr{IP: called, Port: a.Port}
		}
		out = append(out, portal.String())
	}
	return out
}

// OfferedPortals returns the portals for connection instructions: those of the present nodes, or of the named nodes
// if there are any. The address of a portal is empty if a standalone node listens on all addresses.
func (svc *Service) OfferedPortals(nodes []string) (out []string) {
	if m := svc.deps.Exports.deps.Membership.Current(); m != nil && m.Shared {
		view := m.View()
		for _, node := range slices.Sorted(maps.Keys(view.Nodes)) {
			if len(nodes) == 0 || slices.Contains(nodes, node) {
				out = append(out, view.Nodes[node].Portals...)
			}
		}
	}
	if len(out) == 0 {
		return svc.ownPortalsAt(nil)
	}
	return out
}
