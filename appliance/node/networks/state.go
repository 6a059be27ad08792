package networks

import (
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/netft"
	"lunar/netft/detector"
	"lunar/netft/network"
	"lunar/netft/pathmtu"
)

// maxCauses bounds the causes that the text of one fault lists.
const maxCauses = 3

// pathsByPeer returns the paths over a network.
func pathsByPeer(w *network.Network, paths []netft.PathStats) map[string][]*netft.PathStats {
	out := map[string][]*netft.PathStats{}
	for i := range paths {
		if p := &paths[i]; p.Network == w.Name {
			out[p.Peer] = append(out[p.Peer], p)
		}
	}
	return out
}

func isUp(p *netft.PathStats) bool { return p.State == detector.Up }

func isBlackHole(p *netft.PathStats) bool { return isUp(p) && p.MTU.State == pathmtu.Blocked }

// networkState returns a network's state as seen from this node: by the paths that can carry cluster
// traffic, or by the carrier if no heartbeats are sent.
func networkState(w *network.Network, self uint16, paths []netft.PathStats) api.NetworkState {
	own, ok := w.Member(self)
	if !ok || w.Local {
		return api.NetworkUnavailable
	}
	peers, up := pathsByPeer(w, paths), 0
	for _, m := range w.Members {
		if _, has := peers[m.Node]; !has && m.Number != self && len(paths) > 0 && w.Role.Enabled() {
			peers[m.Node] = nil // the two have no IP version in common
		}
	}
	for _, toPeer := range peers {
		if slices.ContainsFunc(toPeer, (*netft.PathStats).Usable) {
			up++
		}
	}
	switch {
	case !own.Interface.Running(), len(peers) > 0 && up == 0:
		return api.NetworkDown
	case up < len(peers):
		return api.NetworkPartitioned
	}
	return api.NetworkUp
}

// suitsMigration reports whether the network reaches all its nodes with full-size packets, leaving
// aside nodes that no network reaches. Either IP version will do.
func suitsMigration(w *network.Network, self uint16, paths []netft.PathStats) bool {
	if own, ok := w.Member(self); !ok || w.Local || !own.Interface.Running() {
		return false
	}
	for peer, toPeer := range pathsByPeer(w, paths) {
		living := slices.ContainsFunc(paths, func(p netft.PathStats) bool { return p.Peer == peer && isUp(&p) })
		if living && (!slices.ContainsFunc(toPeer, isUp) || slices.ContainsFunc(toPeer, isBlackHole)) {
			return false
		}
	}
	return true
}

// networkFaults explains why a network carries no cluster traffic to nodes that its heartbeats reach.
func networkFaults(w *network.Network, self uint16, paths []netft.PathStats) (faults []api.NetworkFault) {
	own, _ := w.Member(self)
	peers := pathsByPeer(w, paths)
	var mtu, ipv6 []string
	for _, m := range w.Members {
		toPeer := peers[m.Node]
		if !slices.ContainsFunc(toPeer, isUp) || slices.ContainsFunc(toPeer, (*netft.PathStats).Usable) {
			continue
		}
		if i := slices.IndexFunc(toPeer, isBlackHole); i >= 0 {
			mtu = append(mtu, blackHoleText(own, m, toPeer[i].MTU))
			continue
		}
		for _, cause := range ipv6Causes(own, m, toPeer) {
			if !slices.Contains(ipv6, cause) {
				ipv6 = append(ipv6, cause)
			}
		}
	}
	if len(mtu) > 0 {
		faults = append(faults, api.NetworkFault{Kind: api.FaultMTU, Text: joinCauses(mtu)})
	}
	if len(ipv6) > 0 {
		text := "the cluster addresses are IPv6, but " + joinCauses(ipv6)
		faults = append(faults, api.NetworkFault{Kind: api.FaultIPv6, Text: text})
	}
	return faults
}

func blackHoleText(own, peer network.Member, r pathmtu.Result) string {
	text := fmt.Sprintf("packets of the MTU, %d bytes, are dropped between %s of %s and %s of %s",
		r.Size, own.Interface.Name, own.Node, peer.Interface.Name, peer.Node)
	if r.Largest > 0 {
		text += fmt.Sprintf(" (%d bytes pass)", r.Largest)
	}
	return text
}

// ipv6Causes explains why only IPv4 heartbeats reach a peer. It returns nothing while an IPv6 path is
// starting or recovering.
func ipv6Causes(own, peer network.Member, toPeer []*netft.PathStats) []string {
	if causes := network.WithoutIPv6(own, peer); len(causes) > 0 {
		return causes
	}
	lost := func(p *netft.PathStats) bool { return p.Family == detector.IPv6 && p.State == detector.Lost }
	if !slices.ContainsFunc(toPeer, lost) {
		return nil
	}
	return []string{fmt.Sprintf("only IPv4 passes between %s of %s and %s of %s (a firewall or switch drops IPv6)",
		own.Interface.Name, own.Node, peer.Interface.Name, peer.Node)}
}

func joinCauses(causes []string) string {
	if len(causes) <= maxCauses {
		return strings.Join(causes, "; ")
	}
	return fmt.Sprintf("%s; and %d more", strings.Join(causes[:maxCauses], "; "), len(causes)-maxCauses)
}
