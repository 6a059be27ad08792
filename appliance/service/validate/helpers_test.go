package validate

import (
	"net/netip"
	"testing"

	"lunar/netft/network"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// twoNets returns nodes n1 and n2 with one client network and one cluster network.
func twoNets() []network.Node {
	var out []network.Node
	for i, name := range []string{"n1", "n2"} {
		host := byte(i + 1)
		address := func(net byte) []netip.Prefix {
			return []netip.Prefix{
				netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 0, net, host}), 24),
				netip.PrefixFrom(netip.AddrFrom16([16]byte{0xfe, 0x80, 15: host}), 64),
			}
		}
		out = append(out, network.Node{Number: uint16(host), Name: name, Interfaces: []network.Interface{
			{Index: 2, Name: "Client", MTU: 1500, Up: true, Carrier: true, Gateway4: true, Addresses: address(1)},
			{Index: 3, Name: "Cluster", MTU: 1500, Up: true, Carrier: true, Addresses: address(2)},
		}})
	}
	return out
}
