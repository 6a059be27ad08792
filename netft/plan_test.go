package netft

import (
	"net/netip"
	"slices"
	"testing"

	"lunar/netft/detector"
	"lunar/netft/internal/netnstest"
	"lunar/netft/network"
)

func TestCarriersFollowTheClusterAddress(t *testing.T) {
	card := func(addresses ...string) []network.Interface {
		return []network.Interface{{Index: 2, Name: "eth0", MTU: 1500, Addresses: netnstest.Prefixes(addresses...)}}
	}
	dual, only6 := card("10.1.0.2/24", "fe80::2/64"), card("fe80::2/64")
	cluster4, cluster6 := network.ClusterAddress4("lab", 2), network.ClusterAddress("lab", 2)
	for name, tt := range map[string]struct {
		cluster netip.Addr
		peer    []network.Interface
		want    []detector.Family
	}{
		"IPv4 on both versions": {cluster4, dual, []detector.Family{detector.IPv4}},
		"IPv4 on IPv6 only":     {cluster4, only6, []detector.Family{detector.IPv6}},
		"IPv6":                  {cluster6, dual, []detector.Family{detector.IPv6}},
		"fixed addresses":       {netip.Addr{}, dual, []detector.Family{detector.IPv4, detector.IPv6}},
	} {
		nodes := []network.Node{
			{Number: 1, Interfaces: card("10.1.0.1/24", "fe80::1/64")}, {Number: 2, Interfaces: tt.peer},
		}
		p := makePlan(1, network.Group(nodes, nil).Networks, []Peer{{Number: 2, Cluster: tt.cluster}})
		var got []detector.Family
		for _, target := range p.targets {
			if _, carries := p.carriers[target.Path]; carries {
				got = append(got, target.Family)
			}
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: carried by %v, want %v", name, got, tt.want)
		}
	}
}

func TestDisabledNetworkIsNotAnnouncedAsDown(t *testing.T) {
	node := func(number uint16, address string) network.Node {
		card := network.Interface{Index: 2, Name: "eth0", MTU: 1500, Addresses: netnstest.Prefixes(address)}
		return network.Node{Number: number, Interfaces: []network.Interface{card}}
	}
	networks := network.Group([]network.Node{node(1, "10.1.0.1/24"), node(2, "10.1.0.2/24")}, nil).Networks
	peers := []Peer{{Number: 2}}
	before := makePlan(1, networks, peers)
	for i := range before.watched {
		before.watched[i].Down = ""
	}
	if down := newlyDown(before, makePlan(1, nil, peers)); len(down) != 1 {
		t.Errorf("without the network, %v are down", down)
	}
	networks[0].Role = network.RoleNone
	if down := newlyDown(before, makePlan(1, networks, peers)); len(down) != 0 {
		t.Errorf("with the role none, %v are down", down)
	}
}
