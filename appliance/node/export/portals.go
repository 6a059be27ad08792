package export

import (
	"cmp"
	"context"
	"crypto/sha256"
	"maps"
	"net"
	"net/http"
	"slices"
)

// portalsFor returns the portals of the present nodes. Nodes with direct access to the volume come
// first. Among equals the order depends on the target, which spreads the initiators that use only
// the first portal.
func (svc *Service) portalsFor(ctx context.Context, volumeID, target string) []string {
	m := svc.table.membership.Current()
	if m == nil || !m.Shared {
		return svc.ownPortals(ctx)
	}
	view := m.View()
	rank := func(node string) int {
		r := 2 * int(svc.table.peerAccessState(view, volumeID, node))
		if view.Nodes[node].Draining {
			r++
		}
		return r
	}
	hash := func(node string) []byte {
		sum := sha256.Sum256([]byte(node + " " + target))
		return sum[:]
	}
	var out []string
	for _, node := range slices.SortedFunc(maps.Keys(view.Nodes), func(a, b string) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), slices.Compare(hash(a), hash(b)))
	}) {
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
	if len(svc.advertised) > 0 {
		return svc.advertised
	}
	called := net.IPv4(127, 0, 0, 1)
	if a, ok := ctx.Value(http.LocalAddrContextKey).(*net.TCPAddr); ok {
		called = a.IP
	}
	out := []string{}
	for _, portal := range svc.front.Portals() {
		if a, ok := portal.(*net.TCPAddr); ok && (a.IP == nil || a.IP.IsUnspecified()) {
			portal = &net.TCPAddr{IP: called, Port: a.Port}
		}
		out = append(out, portal.String())
	}
	return out
}
