package networks

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"lunar/iscsi"
	"lunar/netft/network"
)

// In twoNets, 10.0.1.0/24 has the gateway and 10.0.2.0/24 has none.
func TestDiscoveryFollowsTheAskedNetwork(t *testing.T) {
	const both = "10.0.2.1,1 10.0.1.1,1 10.0.1.2,2 10.0.2.2,2"
	for name, tt := range map[string]struct {
		called              string
		management, storage network.Role
		unplugged           bool // the other node's storage card
		change              func(own, other *nodePortals)
		want                string
	}{
		"on the management network":  {called: "10.0.1.1", want: "10.0.1.1,1 10.0.1.2,2"},
		"on the storage network":     {called: "10.0.2.1", want: "10.0.2.1,1 10.0.2.2,2"},
		"at a floating address":      {called: "10.0.2.99", want: "10.0.2.99,1 10.0.2.1,1 10.0.2.2,2"},
		"storage with the role none": {called: "10.0.2.1", storage: network.RoleNone, want: both},
		"storage with a role set":    {called: "10.0.2.1", storage: network.RoleCluster, want: both},
		"a card without carrier":     {called: "10.0.2.1", unplugged: true, want: "10.0.2.1,1 10.0.1.2,2"},
		"two client networks":        {called: "10.0.2.1", storage: network.RoleClusterAndClient, want: both},
		"management closed to clients": {called: "10.0.1.1", management: network.RoleCluster,
			storage: network.RoleClusterAndClient, want: "10.0.1.1,1 10.0.2.1,1 10.0.2.2,2"},
		"on the node itself": {called: "127.0.0.1", want: "127.0.0.1,1 10.0.1.2,2"},
		"on no network":      {called: "203.0.113.1", want: "203.0.113.1,1 10.0.1.1,1 10.0.1.2,2"},
		"a node that listens on one address, or of release 0.7": {called: "10.0.2.1",
			change: func(_, other *nodePortals) { other.wildcardPorts = nil }, want: "10.0.2.1,1 10.0.1.2,2"},
		"a node behind NAT": {called: "10.0.2.1", want: "10.0.2.1,1 n2.example,2",
			change: func(_, other *nodePortals) { *other = nodePortals{number: 2, published: []string{"n2.example:3260"}} }},
		"an absent node": {called: "10.0.2.1", change: func(_, other *nodePortals) { *other = nodePortals{number: 2} },
			want: "10.0.2.1,1"},
		"cluster.address on the storage network": {called: "10.0.1.1", want: "10.0.1.1,1 10.0.2.1,1 10.0.2.2,2 10.0.1.2,2",
			change: func(own, other *nodePortals) {
				own.published = []string{"10.0.2.1:3260"}
				other.published = []string{"10.0.2.2:3260"}
			}},
	} {
		settings := network.Group(dualStack(), nil).Settings
		settings[0].Role = tt.management
		settings[1].Role = tt.storage
		members := dualStack()
		members[1].Interfaces[1].Carrier = !tt.unplugged
		view := network.Group(members, settings)
		nodes := []nodePortals{{number: 1, wildcardPorts: []uint16{3260}}, {number: 2, wildcardPorts: []uint16{3260}}}
		for i := range nodes {
			for _, a := range clientAddresses(view.Networks, nodes[i].number) {
				nodes[i].published = append(nodes[i].published, a.String()+":3260")
			}
		}
		if tt.change != nil {
			tt.change(&nodes[0], &nodes[1])
		}
		listed := []iscsi.Peer{{Address: tt.called + ":3260", Group: 1}, {Address: "192.0.2.9:3260", Group: 9}}
		var got []string
		for _, p := range choosePortals(view, netip.MustParseAddr(tt.called), listed, nodes[0], nodes[1:]) {
			got = append(got, fmt.Sprintf("%s,%d", strings.TrimSuffix(p.Address, ":3260"), p.Group))
		}
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%s: %v, want %s", name, got, tt.want)
		}
	}
}
