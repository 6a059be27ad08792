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
// the same address. Nodes of older releases never set HostOnly, so one member that does is enough.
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
			allMembers(n, func(m Member) bool { return slices.Contains(m.Interface.Addresses, p) })
	})
}

func allMembers(n Network, holds func(Member) bool) bool {
	return !slices.ContainsFunc(n.Members, func(m Member) bool { return !holds(m) })
}
