package netft

import (
	"fmt"
	"net/netip"
	"slices"

	"lunar/netft/detector"
	"lunar/netft/heartbeat"
	"lunar/netft/network"
)

// heartbeatPlan lists the interfaces and paths that carry heartbeats.
type heartbeatPlan struct {
	interfaces []heartbeat.Interface
	targets    []heartbeat.PathTarget
	watched    []detector.WatchedPath
	locals     map[detector.Path]netip.Addr
	// carriers has the paths that can carry cluster traffic, with the smaller MTU of their two ends.
	carriers map[detector.Path]int
	names    map[uint16]string // of networks, by their number in heartbeats
	numbers  map[string]uint16
	disabled []uint16 // the networks whose role keeps the cluster off
	warnings []string
}

// makePlan returns the plan of one node. Networks not enabled for the cluster carry no heartbeats.
func makePlan(number uint16, networks []network.Network, peers []Peer) heartbeatPlan {
	p := heartbeatPlan{
		locals: map[detector.Path]netip.Addr{}, carriers: map[detector.Path]int{},
		names: map[uint16]string{}, numbers: map[string]uint16{},
	}
	for _, n := range networks {
		id := shortID(n.ID())
		if !n.Role.Enabled() {
			p.disabled = append(p.disabled, id)
			continue
		}
		own, here := n.Member(number)
		if !here {
			continue
		}
		if other, taken := p.names[id]; taken {
			p.warnings = append(p.warnings,
				fmt.Sprintf("networks %s and %s get one number in heartbeats, so %s has none: rename it", other, n.Name, n.Name))
			continue
		}
		p.names[id], p.numbers[n.Name] = n.Name, id
		p.addNetwork(own.Interface, id, n, peers)
	}
	return p
}

// addNetwork adds the paths over one network.
func (p *heartbeatPlan) addNetwork(own network.Interface, id uint16, n network.Network, peers []Peer) {
	p.interfaces = append(p.interfaces, heartbeat.Interface{
		Index: own.Index, Name: own.Name, Network: id, Addresses: own.Addresses,
		IPv4: own.Address4().IsValid(), IPv6: !own.IPv6Disabled && own.Address6().IsValid(),
	})
	down := ""
	if !own.Running() {
		down = own.Name + " has no carrier"
		if !own.Up {
			down = own.Name + " is set down"
		}
	}
	for _, peer := range peers {
		member, there := n.Member(peer.Number)
		if !there {
			continue
		}
		for _, family := range []detector.Family{detector.IPv4, detector.IPv6} {
			local, remote := pathAddresses(own, member.Interface, family)
			if !local.IsValid() || !remote.IsValid() {
				continue
			}
			path := detector.Path{Peer: peer.Number, Network: id, Family: family}
			p.locals[path] = local
			if canCarry(own, member.Interface, family, peer.Cluster) {
				p.carriers[path] = min(own.MTU, member.Interface.MTU)
			}
			p.targets = append(p.targets, heartbeat.PathTarget{
				Path: path, Interface: own.Index, Remote: remote, MTU: p.carriers[path],
			})
			p.watched = append(p.watched, detector.WatchedPath{Path: path, Down: down})
		}
	}
}

// canCarry reports whether the path of a family stands for the traffic to a cluster address. An IPv4
// route can have an IPv6 next hop, but its packets remain IPv4, of which IPv6 heartbeats prove nothing.
// So that hop serves only where there is no IPv4 path.
func canCarry(own, peer network.Interface, family detector.Family, cluster netip.Addr) bool {
	if family == detector.IPv4 {
		return !cluster.Is6()
	}
	return !cluster.Is4() || !own.Address4().IsValid() || !peer.Address4().IsValid()
}

// pathAddresses returns the two addresses of a path. For IPv6 it prefers link-local ones, which
// survive setting an interface down and up.
func pathAddresses(own, peer network.Interface, family detector.Family) (local, remote netip.Addr) {
	if family == detector.IPv4 {
		return own.Address4(), peer.Address4()
	}
	if own.IPv6Disabled {
		return netip.Addr{}, netip.Addr{}
	}
	if a, b := own.LinkLocal(), peer.LinkLocal(); a.IsValid() && b.IsValid() {
		return a, b
	}
	return own.Address6(), peer.Address6()
}

// shortID reduces a network's ID to the 16 bits of a heartbeat.
func shortID(id uint32) uint16 { return max(1, uint16(id>>16)^uint16(id)) }

// newlyDown returns the networks on which this node has just lost its carrier or its addresses. A network
// that the cluster has stopped using has not failed.
func newlyDown(before, now heartbeatPlan) []uint16 {
	works := map[uint16]bool{}
	for _, id := range now.disabled {
		works[id] = true
	}
	for _, w := range now.watched {
		works[w.Network] = works[w.Network] || w.Down == ""
	}
	var down []uint16
	for _, w := range before.watched {
		if w.Down == "" && !works[w.Network] && !slices.Contains(down, w.Network) {
			down = append(down, w.Network)
		}
	}
	return down
}
