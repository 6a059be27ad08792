package network

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
)

// networkSegment is a network before it has a name: subnets, and each node's interfaces in them.
type networkSegment struct {
	subnets    []netip.Prefix  // sorted; empty for a link-local segment
	link       string          // the interfaces' name, for a link-local segment
	interfaces []nodeInterface // by node, then by interface name
}

// nodeInterface is one interface of one node.
type nodeInterface struct {
	number uint16
	node   string
	iface  Interface
}

func (c nodeInterface) same(o nodeInterface) bool {
	return c.number == o.number && c.iface.Name == o.iface.Name
}

func compareInterfaces(a, b nodeInterface) int {
	return cmp.Or(cmp.Compare(a.number, b.number), cmp.Compare(a.iface.Name, b.iface.Name))
}

// bySubnet makes a segment of each subnet and joins those that are one network.
func (g *viewBuilder) bySubnet() []*networkSegment {
	of := map[netip.Prefix]*networkSegment{}
	var subnets []netip.Prefix
	for _, n := range g.nodes {
		for _, i := range n.Interfaces {
			for _, s := range i.subnets() {
				if of[s] == nil {
					of[s] = &networkSegment{subnets: []netip.Prefix{s}}
					subnets = append(subnets, s)
				}
				of[s].interfaces = append(of[s].interfaces, nodeInterface{n.Number, n.Name, i})
			}
		}
	}
	slices.SortFunc(subnets, compareSubnets)
	for _, p := range g.onOneInterface() {
		g.joinAlike(of, p)
	}
	for _, p := range overlapping(subnets) {
		g.joinOverlapping(of, p)
	}
	var out []*networkSegment
	for _, s := range subnets {
		if !slices.Contains(out, of[s]) {
			out = append(out, of[s])
		}
	}
	return out
}

// subnetPair is two subnets that look like one network, the lower first.
type subnetPair struct{ s, t netip.Prefix }

func comparePairs(a, b subnetPair) int {
	return cmp.Or(compareSubnets(a.s, b.s), compareSubnets(a.t, b.t))
}

// onOneInterface returns the distinct pairs of subnets that share an interface, sorted.
func (g *viewBuilder) onOneInterface() []subnetPair {
	var out []subnetPair
	for _, n := range g.nodes {
		for _, i := range n.Interfaces {
			on := i.subnets()
			for k, s := range on {
				for _, t := range on[k+1:] {
					out = append(out, subnetPair{s, t})
				}
			}
		}
	}
	slices.SortFunc(out, comparePairs)
	return slices.Compact(out)
}

// overlapping returns the pairs that share addresses.
func overlapping(subnets []netip.Prefix) []subnetPair {
	var out []subnetPair
	for i, s := range subnets {
		for _, t := range subnets[i+1:] {
			if s.Overlaps(t) {
				out = append(out, subnetPair{s, t})
			}
		}
	}
	return out
}

func (g *viewBuilder) joinAlike(of map[netip.Prefix]*networkSegment, p subnetPair) {
	a, b := of[p.s], of[p.t]
	if a == b {
		return
	}
	if refusal := splitReason(a, b); refusal != "" {
		g.warn(ProblemSplit, nil, "%s and %s are on one interface of some nodes, but %s: they are two networks; lay them out alike "+
			"on all nodes", p.s, p.t, refusal)
		return
	}
	join(of, a, b)
}

func (g *viewBuilder) joinOverlapping(of map[netip.Prefix]*networkSegment, p subnetPair) {
	a, b := of[p.s], of[p.t]
	x, y := a.firstInSubnet(p.s), b.firstInSubnet(p.t)
	outcome := "they are taken as one network"
	if refusal := splitReason(a, b); a != b && refusal != "" {
		outcome = refusal + ", so they are two networks, and addresses in both are reached over the smaller subnet only"
	} else if a != b {
		join(of, a, b)
	}
	g.warn(ProblemOverlap, nil, "subnets %s (%s of node %s) and %s (%s of node %s) overlap: %s; give all nodes of a network "+
		"the same prefix length", p.s, x.iface.Name, x.node, p.t, y.iface.Name, y.node, outcome)
}

func join(of map[netip.Prefix]*networkSegment, a, b *networkSegment) {
	a.merge(b)
	for _, moved := range b.subnets {
		of[moved] = a
	}
}

// firstInSubnet returns the first interface in the subnet.
func (s *networkSegment) firstInSubnet(subnet netip.Prefix) nodeInterface {
	return s.interfaces[slices.IndexFunc(s.interfaces, func(c nodeInterface) bool { return slices.Contains(c.iface.subnets(), subnet) })]
}

// splitReason describes a node that has a and b only on different interfaces, or returns "".
func splitReason(a, b *networkSegment) string {
	for _, x := range a.interfaces {
		var other *nodeInterface
		both := false
		for i, y := range b.interfaces {
			if y.number == x.number {
				other = &b.interfaces[i]
				both = both || slices.ContainsFunc(a.interfaces, y.same)
			}
		}
		if other != nil && !both {
			return fmt.Sprintf("node %s has them on %s and %s", x.node, x.iface.Name, other.iface.Name)
		}
	}
	return ""
}

func (s *networkSegment) merge(o *networkSegment) {
	s.subnets = append(s.subnets, o.subnets...)
	slices.SortFunc(s.subnets, compareSubnets)
	s.add(o.interfaces...)
}

func (s *networkSegment) add(ifaces ...nodeInterface) {
	for _, c := range ifaces {
		if !slices.ContainsFunc(s.interfaces, c.same) {
			s.interfaces = append(s.interfaces, c)
		}
	}
	slices.SortFunc(s.interfaces, compareInterfaces)
}

func (s *networkSegment) has(number uint16) bool {
	return slices.ContainsFunc(s.interfaces, func(c nodeInterface) bool { return c.number == number })
}

// commonName returns the name that all its interfaces share, or "" if they differ.
func (s *networkSegment) commonName() string {
	name := s.interfaces[0].iface.Name
	if slices.ContainsFunc(s.interfaces, func(c nodeInterface) bool { return c.iface.Name != name }) {
		return ""
	}
	return name
}

// byLinkLocal places the interfaces that have link-local addresses only, by their names.
func (g *viewBuilder) byLinkLocal() {
	loose := map[string][]nodeInterface{}
	for _, n := range g.nodes {
		for _, i := range n.Interfaces {
			if i.linkLocalOnly() {
				loose[i.Name] = append(loose[i.Name], nodeInterface{n.Number, n.Name, i})
			}
		}
	}
	known := map[string][]*networkSegment{}
	for _, s := range g.segments {
		known[s.commonName()] = append(known[s.commonName()], s)
	}
	names := make([]string, 0, len(loose))
	for name := range loose {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		left := loose[name]
		if in := known[name]; len(in) == 1 {
			left = in[0].addNewNodes(left)
		}
		if len(left) > 1 {
			g.segments = append(g.segments, &networkSegment{link: name, interfaces: left})
		}
	}
}

// addNewNodes adds the interfaces of nodes not yet in the segment and returns the others.
func (s *networkSegment) addNewNodes(ifaces []nodeInterface) []nodeInterface {
	var left []nodeInterface
	for _, c := range ifaces {
		if s.has(c.number) {
			left = append(left, c)
			continue
		}
		s.add(c)
	}
	return left
}

// network builds the segment's Network from its setting.
func (s *networkSegment) network(set Setting) Network {
	n := Network{Name: set.Name, Subnets: s.subnets}
	if set.Validate() == nil {
		n.Role, n.Manual = set.Role, set.Manual
		n.NoClients = set.NoClients && set.Role == RoleNone
	}
	if n.Manual {
		n.Metric = set.Metric
	}
	for _, c := range s.interfaces {
		n.Gateway = n.Gateway || c.iface.Gateway()
		if s.link != "" {
			n.Subnets = append(n.Subnets, linkLocalSubnets(c.iface)...)
		}
	}
	if s.link != "" {
		slices.SortFunc(n.Subnets, compareSubnets)
		n.Subnets = slices.Compact(n.Subnets)
	}
	n.Members = s.members()
	n.MTU, _ = mtuRange(n)
	for _, m := range n.Members {
		if v := m.Interface.Speed; v != 0 && (n.Speed == 0 || v < n.Speed) {
			n.Speed = v
		}
	}
	if (n.Role == RoleAuto || n.Role == RoleNone) && isLocal(n) {
		n.Role = RoleNone
		n.Local = true
	}
	if n.Role == RoleAuto {
		n.Role = autoRole(n.Gateway)
	}
	return n
}

func linkLocalSubnets(i Interface) []netip.Prefix {
	var out []netip.Prefix
	for _, p := range i.Addresses {
		if p.Addr().IsLinkLocalUnicast() {
			out = append(out, p.Masked())
		}
	}
	return out
}

func autoRole(gateway bool) Role {
	if gateway {
		return RoleClusterAndClient
	}
	return RoleCluster
}

// members picks one interface per node, preferring a running one, then the fastest, then by name.
func (s *networkSegment) members() []Member {
	sorted := slices.Clone(s.interfaces)
	slices.SortFunc(sorted, func(a, b nodeInterface) int {
		return cmp.Or(cmp.Compare(a.number, b.number), compareBool(b.iface.Running(), a.iface.Running()),
			cmp.Compare(b.iface.Speed, a.iface.Speed), compareNames(a.iface.Name, b.iface.Name))
	})
	var out []Member
	for _, c := range sorted {
		if len(out) == 0 || out[len(out)-1].Number != c.number {
			out = append(out, Member{Number: c.number, Node: c.node, Interface: c.iface})
		}
	}
	return out
}
