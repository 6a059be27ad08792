package validate

import (
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/netft"
	"lunar/netft/detector"
	"lunar/netft/network"
	"lunar/netft/pathmtu"
)

func TestNetworksThatAreNoRedundancy(t *testing.T) {
	second := func(change func([]network.Interface)) func(*clusterChecker) {
		return func(ck *clusterChecker) {
			nodes := twoNets()
			change(nodes[1].Interfaces)
			ck.view = network.Group(nodes, nil)
		}
	}
	probed := func(state detector.State, r pathmtu.Result) func(*clusterChecker) {
		return func(ck *clusterChecker) {
			copy(ck.facts["n1"].Probes[1:], probeResults([]netft.PathStats{
				{Peer: "n2", Network: "Cluster", Family: detector.IPv4, State: detector.Up, HeartbeatsOnly: true},
				{Peer: "n2", Network: "Cluster", Family: detector.IPv6, State: state, MTU: r},
			}))
		}
	}
	noIPv6 := second(func(i []network.Interface) { i[1].IPv6Disabled = true })
	const single = "WARNING networks:single-point-of-failure Client is the only network"
	for name, tt := range map[string]struct {
		change func(*clusterChecker)
		want   []string
	}{
		"IPv6 off on one interface": {noIPv6, []string{single, "FAILURE networks:ipv6 network Cluster cannot carry the " +
			"cluster's IPv6 addresses: Cluster of n2 has no IPv6 (net.ipv6.conf.Cluster.disable_ipv6 is 1)"}},
		"the same with IPv4 cluster addresses": {func(ck *clusterChecker) { noIPv6(ck); ck.family = members.FamilyIPv4 },
			[]string{"PASS networks:single-point-of-failure", "PASS networks:ipv6 some interfaces have no IPv6"}},
		"a black hole": {probed(detector.Up, pathmtu.Result{State: pathmtu.Blocked, Size: 9000, Largest: 1500}), []string{single,
			"FAILURE networks:mtu packets of the MTU, 9000 bytes, are dropped between n1 and n2 on Cluster (1500 bytes pass)"}},
		"IPv6 filtered": {probed(detector.Lost, pathmtu.Result{State: pathmtu.Passes}), []string{single,
			"WARNING networks:mtu Cluster between n1 and n2 could not be probed: no heartbeats pass over IPv6"}},
		"no probes": {func(ck *clusterChecker) { ck.facts["n1"] = ck.facts["n2"] },
			[]string{"WARNING networks:mtu Client between n1 and n2 could not be probed"}},
		"no networks": {func(ck *clusterChecker) { ck.view = network.View{} }, []string{"WARNING networks:mtu nothing was probed"}},
		"a VLAN on the other network's card": {second(func(i []network.Interface) { i[1].Device = i[0].Name }),
			[]string{"WARNING networks:single-point-of-failure all networks between n1 and n2 run over Client of n2"}},
	} {
		var lines []string
		for _, c := range findingsAfter(tt.change) {
			lines = append(lines, string(c.Outcome)+" "+c.Name+" "+c.Found)
		}
		for _, want := range tt.want {
			if !slices.ContainsFunc(lines, func(line string) bool { return strings.HasPrefix(line, want) }) {
				t.Errorf("%s: no %q in\n%s", name, want, strings.Join(lines, "\n"))
			}
		}
	}
	for _, c := range findingsAfter(func(ck *clusterChecker) { ck.members, ck.view = ck.members[:1], network.View{} }) {
		if c.Name == "networks:mtu" && c.Outcome != api.Pass {
			t.Errorf("a single node: %+v", c)
		}
	}
}
