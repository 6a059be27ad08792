package network

import (
	"net/netip"
	"testing"
)

func TestIPv6Obstacle(t *testing.T) {
	for want, change := range map[string]func(*Interface){
		"": func(i *Interface) { i.Addresses = append(i.Addresses, netip.MustParsePrefix("fe80::1/64")) },
		"net.ipv6.conf.bond0/20.disable_ipv6 is 1": func(i *Interface) { i.IPv6Disabled = true },
		"its MTU of 1200 is below 1280":            func(i *Interface) { i.IPv6Disabled, i.MTU = true, 1200 },
		"another machine has its address fe80::1": func(i *Interface) {
			i.Duplicates = []netip.Prefix{netip.MustParsePrefix("fe80::1/64")}
		},
		"it has no link-local address, see net.ipv6.conf.bond0/20.addr_gen_mode": func(*Interface) {},
	} {
		i := iface("bond0.20", "10.0.0.1/24")
		change(&i)
		expect(t, "the obstacle", i.IPv6Obstacle(), want)
		i.Carrier = false
		expect(t, "without a carrier", i.IPv6Obstacle(), "")
	}
}
