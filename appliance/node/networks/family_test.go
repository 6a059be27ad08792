package networks

import (
	"encoding/json"
	"strings"
	"testing"

	"lunar/appliance/cluster/members"
	"lunar/netft/network"
)

func TestJoinNeedsOneNetworkWithIPv6(t *testing.T) {
	nodes := dualStack()
	check := func(settings []network.Setting) error {
		var peers []members.NetworkPeer
		for _, n := range nodes {
			text, err := json.Marshal(n.Interfaces)
			must(t, err)
			peers = append(peers, members.NetworkPeer{Name: n.Name, Number: n.Number, Interfaces: text})
		}
		text, err := json.Marshal(settings)
		must(t, err)
		return new(Fabric).CheckIPv6(peers[1], peers[:1], text)
	}
	nodes[1].Interfaces[1].IPv6Disabled = true
	must(t, check(nil))
	settings := network.Group(nodes, nil).Settings
	settings[0].Role = network.RoleNone
	const cause = "Cluster of n2 has no IPv6 (net.ipv6.conf.Cluster.disable_ipv6 is 1)"
	if err := check(settings); err == nil || !strings.Contains(err.Error(), cause) {
		t.Errorf("while the other network has the role none: %v", err)
	}
	nodes[0].Interfaces[0].IPv6Disabled = true
	if err := check(nil); err == nil || !strings.Contains(err.Error(), "Client of n1 has no IPv6") {
		t.Errorf("while the member lacks it on the other network: %v", err)
	}
}

func TestOnlyCardsDecideTheFamily(t *testing.T) {
	for want, change := range map[string]func(*network.Interface){
		"card":   func(*network.Interface) {},
		"bridge": func(i *network.Interface) { i.HostOnly = true },
		"tunnel": func(i *network.Interface) { i.MAC = "" },
	} {
		n := dualStack()[0]
		n.Interfaces[1].MAC = "02:00:00:00:00:01"
		n.Interfaces[1].IPv6Disabled = true
		change(&n.Interfaces[1])
		if causes := cardsWithoutIPv6(n); (len(causes) > 0) != (want == "card") {
			t.Errorf("a %s without IPv6: %q", want, causes)
		}
	}
}
