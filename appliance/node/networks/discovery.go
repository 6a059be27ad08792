package networks

import (
	"net"
	"net/netip"
	"slices"

	"lunar/iscsi"
	"lunar/netft/network"
)

// WildcardPorts returns the iSCSI ports on which this node may be offered at any of its addresses.
func (svc *Service) WildcardPorts() (ports []uint16) {
	if len(svc.deps.Advertised) > 0 {
		return nil
	}
	for _, portal := range svc.deps.Portals {
		if a, ok := portal.(*net.TCPAddr); ok && a.IP.IsUnspecified() {
			ports = append(ports, a.AddrPort().Port())
		}
	}
	return ports
}

// ChoosePortals is the node's iscsi.PortalChooser. It reads only cached state.
func (svc *Service) ChoosePortals(called netip.Addr, listed []iscsi.Peer) []iscsi.Peer {
	m, topo := svc.deps.Membership.Current(), svc.topology.Load()
	if m == nil || !m.Shared || topo == nil {
		return listed
	}
	present := m.View().Nodes
	var own nodePortals
	var others []nodePortals
	for _, member := range m.Members() {
		p := present[member.Name]
		n := nodePortals{number: member.Number, published: p.Portals, wildcardPorts: p.WildcardPorts}
		if member.Name == svc.deps.Node {
			own = n
		} else if !member.Witness() {
			others = append(others, n)
		}
	}
	if own.number == 0 {
		return listed // evicted
	}
	return choosePortals(topo.View, called, listed, own, others)
}

// nodePortals says where a node listens for initiators.
type nodePortals struct {
	number        uint16
	published     []string // host:port, see PortalAddresses
	wildcardPorts []uint16
}

// choosePortals returns the portals for a host that has called an address of the node own, whose portals
// come first. A host that calls a loopback address runs on that node, and needs no second path to it.
func choosePortals(view network.View, called netip.Addr, listed []iscsi.Peer, own nodePortals,
	others []nodePortals,
) (out []iscsi.Peer) {
	var listening []string
	for _, p := range listed {
		if p.Group == own.number {
			listening = append(listening, p.Address)
		}
	}
	if called.IsLoopback() {
		own.published = nil
	}
	own.published = append(listening, own.published...)
	for _, n := range append([]nodePortals{own}, others...) {
		first := len(out)
		for _, address := range n.portalsFor(view, called) {
			if isClosedPortal(view.Networks, address) {
				continue
			}
			if p := (iscsi.Peer{Address: address, Group: n.number}); len(out) < maxPortals && !slices.Contains(out[first:], p) {
				out = append(out, p)
			}
		}
	}
	return out
}

// maxPortals bounds the portals of one discovery: as many for this node as for all others.
const maxPortals = 2 * iscsi.MaxPeers

// portalsFor returns the node's portals for a host that has called an address of any node.
//
// The host reaches the network that it has called, so it gets the node's portals there besides the
// published ones, if the node's interface runs. If that network has no gateway, is no client network and
// has a role that nobody has set, it is taken for a storage network. The host then gets no portals on
// networks with a gateway, which would put its disks on the management network. A network that has a
// gateway and is no client network was closed to clients on purpose, and adds nothing.
func (n *nodePortals) portalsFor(view network.View, called netip.Addr) []string {
	networks := view.Networks
	asked := networkOf(networks, called)
	if asked == nil || asked.Local || asked.Gateway && !isForClients(networks, asked) {
		return n.published
	}
	member, _ := asked.Member(n.number)
	if !member.Interface.Running() {
		return n.published
	}
	portals := slices.Clone(n.published)
	for _, p := range member.Interface.Addresses {
		if a := p.Addr(); a.Is4() == called.Is4() && !a.IsLinkLocalUnicast() {
			for _, port := range n.wildcardPorts {
				portals = append(portals, netip.AddrPortFrom(a, port).String())
			}
		}
	}
	networkOfPortal := func(portal string) *network.Network {
		at, _ := netip.ParseAddrPort(portal) // an advertised name is on no network
		return networkOf(networks, at.Addr())
	}
	onAsked := slices.ContainsFunc(portals, func(portal string) bool { return networkOfPortal(portal) == asked })
	roleSet := slices.ContainsFunc(view.Settings, func(s network.Setting) bool {
		return s.Name == asked.Name && s.Role != network.RoleAuto
	})
	if !onAsked || roleSet || isForClients(networks, asked) {
		return portals
	}
	return slices.DeleteFunc(portals, func(portal string) bool {
		w := networkOfPortal(portal)
		return w != nil && w.Gateway
	})
}

// networkOf returns the network with the smallest subnet that holds an address, or nil.
func networkOf(networks []network.Network, a netip.Addr) (found *network.Network) {
	bits := -1
	for i := range networks {
		for _, subnet := range networks[i].Subnets {
			if subnet.Contains(a) && subnet.Bits() > bits && !a.IsLinkLocalUnicast() {
				found = &networks[i]
				bits = subnet.Bits()
			}
		}
	}
	return found
}

// isForClients reports whether w has the role cluster-and-client or, if no network has, is enabled.
func isForClients(networks []network.Network, w *network.Network) bool {
	hasRole := func(n network.Network) bool { return n.Role == network.RoleClusterAndClient }
	return hasRole(*w) || w.Role.Enabled() && !slices.ContainsFunc(networks, hasRole)
}
