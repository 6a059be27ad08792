package link

import (
	"errors"
	"testing"

	"github.com/vishvananda/netlink"

	"lunar/netft/internal/netnstest"
	"lunar/netft/network"
)

// A bridge is host-only until it gets an uplink, for which a macvlan stands in. Its ports are not listed.
func TestBridges(t *testing.T) {
	a, _ := pair(t)
	bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "virbr0"}}
	guest := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "vnet0"}, PeerName: "guest"}
	uplink := &netlink.Macvlan{LinkAttrs: netlink.LinkAttrs{Name: "uplink", ParentIndex: a.Link("eth0")}}
	a.Must(func() error {
		return errors.Join(netlink.LinkAdd(bridge), netlink.LinkAdd(guest), netlink.LinkAdd(uplink))
	})
	s := watch(t, a, watcher())
	s.until("the port before it is one", "vnet0", func(i network.Interface) bool { return !i.HostOnly })
	a.Must(func() error { return netlink.LinkSetMaster(guest, bridge) })
	s.untilGone("vnet0")
	s.until("a bridge with a guest", "virbr0", func(i network.Interface) bool { return i.HostOnly && i.Device == "" })
	a.Must(func() error { return netlink.LinkSetMaster(uplink, bridge) })
	s.until("a bridge with an uplink", "virbr0", func(i network.Interface) bool { return !i.HostOnly && i.Device == "eth0" })
}

// A card with only a link-local address is a network of its own, whatever VLANs it carries.
func TestParentOfAVLANIsListed(t *testing.T) {
	stack := newDeviceStack([]netlink.Link{
		&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: 2, Name: "eth1"}},
		&netlink.Vlan{LinkAttrs: netlink.LinkAttrs{Index: 3, Name: "eth1.20", ParentIndex: 2, NetNsID: -1}},
	})
	got := stack.withoutPorts([]network.Interface{
		{Index: 2, Name: "eth1", Addresses: netnstest.Prefixes("fe80::1/64")},
		{Index: 3, Name: "eth1.20", Addresses: netnstest.Prefixes("10.20.0.1/24")},
	})
	if len(got) != 2 {
		t.Fatalf("listed: %+v", got)
	}
}
