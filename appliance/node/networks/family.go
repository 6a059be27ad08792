package networks

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"

	"lunar/appliance/cluster/members"
	"lunar/netft/network"
)

// IPv6 implements members.Network.
func (*Fabric) IPv6() bool { return ipv6Enabled("all") }

func ipv6Enabled(conf string) bool {
	text, err := os.ReadFile("/proc/sys/net/ipv6/conf/" + conf + "/disable_ipv6")
	return err == nil && strings.TrimSpace(string(text)) == "0"
}

// Family implements members.Network. IPv4 cluster addresses work over networks of either IP version, but
// may collide with those of other machines, so they are chosen only if IPv6 is missing somewhere.
func (f *Fabric) Family(ctx context.Context) (members.AddressFamily, error) {
	own, err := f.settledInterfaces(ctx)
	if err != nil {
		return "", err
	}
	causes := cardsWithoutIPv6(network.Node{Number: 1, Name: f.name, Interfaces: own})
	for _, conf := range []string{"all", "default"} { // the cluster's own interface is a new one
		if !ipv6Enabled(conf) {
			causes = append(causes, "net.ipv6.conf."+conf+".disable_ipv6 is not 0")
		}
	}
	if len(causes) == 0 {
		return members.FamilyIPv6, nil
	}
	f.log.Info("the cluster will use IPv4 addresses", "reason", joinCauses(causes))
	return members.FamilyIPv4, nil
}

// cardsWithoutIPv6 describes a node's interfaces without IPv6 that may lead to other nodes. Tunnels,
// which have no hardware address, do not count.
func cardsWithoutIPv6(n network.Node) (causes []string) {
	for _, w := range network.Group([]network.Node{n}, nil).Networks {
		if !w.Local && w.Members[0].Interface.MAC != "" {
			causes = append(causes, network.WithoutIPv6(w.Members...)...)
		}
	}
	return causes
}

// CheckIPv6 implements members.Network.
func (*Fabric) CheckIPv6(joining members.NetworkPeer, present []members.NetworkPeer, stored json.RawMessage) error {
	var settings []network.Setting
	if len(stored) > 0 {
		if err := json.Unmarshal(stored, &settings); err != nil {
			return fmt.Errorf("the settings of networks: %w", err)
		}
	}
	var nodes []network.Node
	for _, p := range peersOf(append(slices.Clone(present), joining), false) {
		nodes = append(nodes, network.Node{Number: p.Number, Name: p.Name, Interfaces: p.Interfaces})
	}
	view := network.Group(nodes, settings)
	for _, m := range present {
		if causes := missingIPv6(network.Paths(view.Networks, joining.Number, m.Number)); len(causes) > 0 {
			return fmt.Errorf("this cluster's addresses are IPv6, which no network between %s and %s can carry: %s; "+
				"enable IPv6 there, link-local addresses are enough", joining.Name, m.Name, joinCauses(causes))
		}
	}
	return nil
}

// missingIPv6 describes the interfaces without IPv6, unless a running path has it at both ends.
func missingIPv6(paths []network.Path) (causes []string) {
	for _, p := range paths {
		lacking := network.WithoutIPv6(p.Local, p.Remote)
		if len(lacking) == 0 && p.Local.Interface.Running() && p.Remote.Interface.Running() {
			return nil
		}
		causes = append(causes, lacking...)
	}
	return causes
}
