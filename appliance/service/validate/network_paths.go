package validate

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/netft/network"
)

// probesBetween returns what either of two nodes has found out about a network between them.
func (ck *clusterChecker) probesBetween(a, b *records.Member, name string) (out []probeResult) {
	for _, ends := range [][2]string{{a.Name, b.Name}, {b.Name, a.Name}} {
		for _, p := range ck.facts[ends[0]].Probes {
			if p.Peer == ends[1] && p.Network == name {
				out = append(out, p)
			}
		}
	}
	return out
}

func anyPassed(probes []probeResult) bool {
	return slices.ContainsFunc(probes, func(p probeResult) bool { return p.Large })
}

// lacksIPv6 reports whether the cluster needs IPv6 and one of the nodes has none on the network.
func (ck *clusterChecker) lacksIPv6(w network.Network, a, b *records.Member) bool {
	one, _ := w.Member(a.Number)
	other, _ := w.Member(b.Number)
	return ck.family == members.FamilyIPv6 && len(network.WithoutIPv6(one, other)) > 0
}

// workingNetworks returns the networks between two nodes, without those that are known not to carry
// the cluster's traffic.
func (ck *clusterChecker) workingNetworks(a, b *records.Member) []network.Network {
	return slices.DeleteFunc(sharedNetworks(ck.view.Networks, a.Number, b.Number), func(w network.Network) bool {
		probes := ck.probesBetween(a, b, w.Name)
		return ck.lacksIPv6(w, a, b) || len(probes) > 0 && !anyPassed(probes) ||
			slices.ContainsFunc(probes, probeResult.dropped)
	})
}

// networkRedundancy finds pairs of nodes that one failure would cut off from each other.
func (ck *clusterChecker) networkRedundancy() {
	const advice = "give both nodes an interface on a second network, on another switch"
	var bad []api.Check
	ck.eachPair(func(a, b *records.Member) {
		switch working := ck.workingNetworks(a, b); len(working) {
		case 0:
			bad = append(bad, failure("bring an interface up on both nodes, in the same subnet, on a network with "+
				"role cluster or cluster-and-client",
				"%s and %s have no working network in common", a.Name, b.Name))
		case 1:
			bad = append(bad, warning(advice,
				"%s is the only network between %s and %s: if it fails, they lose contact",
				working[0].Name, a.Name, b.Name))
		default:
			if device := cmp.Or(onlyDevice(working, a), onlyDevice(working, b)); device != "" {
				bad = append(bad, warning(advice, "all networks between %s and %s run over %s", a.Name, b.Name, device))
			}
		}
	})
	ck.add("networks:single-point-of-failure", "any two nodes have at least two networks", bad)
}

// onlyDevice names the card or bond that carries all these networks on a node, as with VLANs on one
// trunk. It returns "" if there are several.
func onlyDevice(networks []network.Network, node *records.Member) string {
	var devices []string
	for _, w := range networks {
		m, _ := w.Member(node.Number)
		devices = append(devices, cmp.Or(m.Interface.Device, m.Interface.Name))
	}
	if len(slices.Compact(devices)) > 1 {
		return ""
	}
	return devices[0] + " of " + node.Name
}

// mtu passes only if full-size packets have passed between any two nodes on each of their networks.
// A probe's answer has its size, so one node's result covers both directions.
func (ck *clusterChecker) mtu() {
	var bad []api.Check
	for _, w := range ck.view.Warnings {
		if w.Problem == network.ProblemMTU {
			bad = append(bad, api.Check{Outcome: api.Failure, Found: w.Message})
		}
	}
	links := 0
	ck.eachPair(func(a, b *records.Member) {
		for _, w := range sharedNetworks(ck.view.Networks, a.Number, b.Number) {
			links++
			bad = append(bad, ck.mtuFindings(a, b, w.Name)...)
		}
	})
	if links == 0 && len(ck.members) > 1 {
		bad = append(bad, warning("`lunarctl network list` shows the networks",
			"nothing was probed: no two nodes have a network in common"))
	}
	ck.add("networks:mtu", fmt.Sprintf("full-size packets pass on all links between two nodes (%d)", links), bad)
}

func (ck *clusterChecker) mtuFindings(a, b *records.Member, name string) []api.Check {
	probes := ck.probesBetween(a, b, name)
	if i := slices.IndexFunc(probes, probeResult.dropped); i >= 0 {
		c := failure("set the same MTU on both interfaces and on every switch port between them",
			"packets of the MTU, %d bytes, are dropped between %s and %s on %s", probes[i].Size, a.Name, b.Name, name)
		if probes[i].Largest > 0 {
			c.Found += fmt.Sprintf(" (%d bytes pass)", probes[i].Largest)
		}
		return []api.Check{c}
	}
	if anyPassed(probes) {
		return nil
	}
	reason := "neither node has a result"
	if len(probes) > 0 {
		reason = probes[0].Err
	}
	return []api.Check{warning("correct the other findings on these nodes and this network first",
		"%s between %s and %s could not be probed: %s", name, a.Name, b.Name, reason)}
}

func (ck *clusterChecker) ipv6() {
	var bad []api.Check
	for _, name := range slices.Sorted(maps.Keys(ck.facts)) {
		const advice = "sysctl net.ipv6.conf.all.disable_ipv6=0, and remove the setting from /etc/sysctl.d; " +
			"link-local addresses are enough"
		switch {
		case ck.facts[name].IPv6:
		case ck.family == members.FamilyIPv6:
			bad = append(bad, failure(advice, "IPv6 is off on %s, and the cluster's addresses are IPv6", name))
		default:
			bad = append(bad, warning(advice,
				"IPv6 is off on %s: the node cannot use a network whose IPv4 addresses are wrong", name))
		}
	}
	good := "IPv6 is enabled on all nodes"
	for _, w := range ck.view.Networks {
		causes := network.WithoutIPv6(w.Members...)
		if !w.Role.Enabled() || len(causes) == 0 {
			continue
		}
		if ck.family != members.FamilyIPv6 || len(w.Members) < 2 {
			good = "some interfaces have no IPv6, but no cluster traffic needs it there"
			continue
		}
		for _, cause := range causes {
			bad = append(bad, failure(
				"enable IPv6 there (link-local addresses are enough), or give the network the role client",
				"network %s cannot carry the cluster's IPv6 addresses: %s", w.Name, cause))
		}
	}
	ck.add("networks:ipv6", good, bad)
}
