package networks

import (
	"net/netip"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/netft"
	"lunar/netft/detector"
	"lunar/netft/network"
	"lunar/netft/pathmtu"
)

// dualStack returns twoNets with link-local addresses.
func dualStack() []network.Node {
	nodes := twoNets()
	for _, n := range nodes {
		for i := range n.Interfaces {
			n.Interfaces[i].Addresses = append(n.Interfaces[i].Addresses, netip.MustParsePrefix("fe80::1/64"))
		}
	}
	return nodes
}

func TestNetworksThatCarryOnlyHeartbeats(t *testing.T) {
	v4 := netft.PathStats{Peer: "n2", Network: "Cluster", Family: detector.IPv4, State: detector.Up, HeartbeatsOnly: true}
	v6 := netft.PathStats{Peer: "n2", Network: "Cluster", Family: detector.IPv6, State: detector.Up}
	hole, filtered, elsewhere := v6, v6, v6
	hole.MTU = pathmtu.Result{State: pathmtu.Blocked, Size: 9000, Largest: 1500}
	filtered.State = detector.Lost
	elsewhere.Network = "Client"
	disabled := dualStack()
	disabled[1].Interfaces[1].IPv6Disabled = true
	for name, tt := range map[string]struct {
		nodes      []network.Node
		paths      []netft.PathStats
		state      api.NetworkState
		kind, says string
		migration  bool
	}{
		"sound": {dualStack(), []netft.PathStats{v4, v6}, api.NetworkUp, "", "", true},
		"black hole": {dualStack(), []netft.PathStats{v4, hole}, api.NetworkDown, api.FaultMTU,
			"9000 bytes, are dropped between Cluster of n1 and Cluster of n2 (1500 bytes pass)", false},
		"IPv6 off": {disabled, []netft.PathStats{v4}, api.NetworkDown, api.FaultIPv6,
			"Cluster of n2 has no IPv6 (net.ipv6.conf.Cluster.disable_ipv6 is 1)", true},
		"IPv6 filtered": {dualStack(), []netft.PathStats{v4, filtered}, api.NetworkDown, api.FaultIPv6, "only IPv4 passes", true},
		"no path":       {dualStack(), []netft.PathStats{elsewhere}, api.NetworkDown, "", "", true},
	} {
		w, _ := network.Group(tt.nodes, nil).Find("Cluster")
		got := describeNetwork(&w, 1, tt.paths)
		var fault api.NetworkFault
		if len(got.Faults) > 0 {
			fault = got.Faults[0]
		}
		if got.State != tt.state || fault.Kind != tt.kind || !strings.Contains(fault.Text, tt.says) {
			t.Errorf("%s: %s with %+v", name, got.State, got.Faults)
		}
		if suitsMigration(&w, 1, tt.paths) != tt.migration {
			t.Errorf("%s: suits live migration: %t", name, !tt.migration)
		}
	}
}

// An idle docker0 has no carrier, which is no failure. Nor is it offered to hosts.
func TestLocalBridgeIsNotDown(t *testing.T) {
	nodes := twoNets()
	for i := range nodes {
		nodes[i].Interfaces[0] = network.Interface{
			Index: 2, Name: "Docker", Up: true, HostOnly: true, Addresses: []netip.Prefix{netip.MustParsePrefix("172.17.0.1/16")},
		}
	}
	view := network.Group(nodes, nil)
	w, _ := view.Find("Docker")
	if got := describeNetwork(&w, 1, nil); got.State != api.NetworkUnavailable || !got.Local || got.Role != api.RoleNone {
		t.Errorf("%+v", got)
	}
	if got := clientAddresses(view.Networks, 1); len(got) != 1 {
		t.Errorf("portals at %v", got)
	}
}
