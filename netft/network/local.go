package network

import (
	"net/netip"
	"slices"
)

// isLocal reports whether a network leads to no other node, like the bridge of libvirt or Docker.
//
// HostOnly alone does not prove that, since a veth pair or a tap device can be a bridge's uplink, and
// a wrong answer would take a working network from the cluster. So the network must also have no
// default route, and its nodes must be unable to address each other: there is only one, or all have
// the same address and no other in its subnet, which tells it from an anycast gateway.
// Nodes of older releases never set HostOnly, so one member that does is enough.
// Link-local addresses always differ, and a network of those is local if all members are HostOnly.
func isLocal(n Network) bool {
	hostOnly := func(m Member) bool { return m.Interface.HostOnly }
	if n.Gateway || !slices.ContainsFunc(n.Members, hostOnly) {
		return false
	}
	first := n.Members[0].Interface
	if first.linkLocalOnly() {
		return allMembers(n, hostOnly)
	}
	return slices.ContainsFunc(first.Addresses, func(p netip.Prefix) bool {
		return !p.IsSingleIP() && !p.Addr().IsLinkLocalUnicast() &&
			allMembers(n, func(m Member) bool { return hasOnly(m.Interface, p) })
	})
}

// hasOnly reports whether p is the interface's only address in that subnet.
func hasOnly(i Interface, p netip.Prefix) bool {
	another := func(q netip.Prefix) bool { return q.Addr() != p.Addr() && p.Contains(q.Addr()) }
	return slices.Contains(i.Addresses, p) && !slices.ContainsFunc(i.Addresses, another)
}

func allMembers(n Network, holds func(Member) bool) bool {
	return !slices.ContainsFunc(n.Members, func(m Member) bool { return !holds(m) })
}
