package netft

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"testing"

	"github.com/vishvananda/netlink"

	"lunar/internal/eventually"
	"lunar/netft/detector"
	"lunar/netft/network"
)

// renumber gives a node's first interface another subnet and another hardware address, and so another
// link-local address.
func (n *labNode) renumber() {
	n.Must(func() error {
		card, err := netlink.LinkByName("netA")
		if err != nil {
			return err
		}
		return errors.Join(netlink.LinkSetDown(card),
			netlink.LinkSetHardwareAddr(card, net.HardwareAddr{2, 0xca, 0x7d, 0, 0, byte(n.number)}), netlink.LinkSetUp(card))
	})
	n.RemoveAddress("netA", fmt.Sprintf("10.1.0.%d/24", n.number))
	n.Address("netA", fmt.Sprintf("10.99.0.%d/24", n.number))
}

// All nodes restart with new addresses and stale peers. They reach each other without the database, and
// return to ordinary routes once it has told them the new addresses.
func TestAllNodesRenumbered(t *testing.T) {
	forBothMethods(t, func(t *testing.T, o Options) {
		l := newLab(t, 2, 1)
		a, b := l.nodes[0], l.nodes[1]
		dir := t.TempDir()
		start := func(n *labNode) {
			o.StateFile = filepath.Join(dir, fmt.Sprint(n.number))
			n.start(o)
		}
		start(a)
		start(b)
		l.introduce()
		l.awaitHealthy(1)
		for _, n := range l.nodes {
			n.stop()
			n.renumber()
		}
		start(a)
		start(b)
		l.awaitRoutes("netA")
		bulkConnection(t, a, b)()
		if got := a.fabric.FallbackRoutes(); len(got) != 1 || got[0].Peer != "node2" || got[0].Interface != "netA" {
			t.Errorf("fallback routes: %+v", got)
		}
		gone, added, err := AddressChange(o.StateFile, b.fabric.Interfaces())
		if got := fmt.Sprint(gone, added, err); got != "[10.1.0.2/24 on netA] [10.99.0.2/24 on netA] <nil>" {
			t.Errorf("the change of addresses: %s", got)
		}
		l.awaitHealthy(1)
		eventually.True(t, "ordinary routes", func() bool { return len(a.fabric.FallbackRoutes()) == 0 && a.via(2) == "netA" })
	})
}

// The search keeps off a network with the role none.
func TestSearchRespectsRoles(t *testing.T) {
	l := newLab(t, 2, 2)
	a := l.nodes[0]
	unused := []network.Setting{{Name: "Off", Subnets: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/24")}, Role: network.RoleNone}}
	for i, n := range l.nodes {
		n.start(Options{Profile: detector.Fast()})
		n.fabric.SetSettings(unused)
		stale := Peer{Name: "other", Number: uint16(2 - i), Cluster: clusterAddress(uint16(2 - i))}
		if err := n.fabric.SetPeers([]Peer{stale}); err != nil {
			t.Fatal(err)
		}
	}
	l.awaitRoutes("netB")
	a.Down("netB")
	eventually.True(t, "the route expires", func() bool { return len(a.fabric.FallbackRoutes()) == 0 })
	if via := a.via(2); via != "" {
		t.Errorf("a route over %s", via)
	}
}
