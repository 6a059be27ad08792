package netft

import (
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"lunar/internal/eventually"
	"lunar/netft/pathmtu"
)

// vethSlack is by how much some kernels let a packet exceed a veth device's MTU, as room for a VLAN tag.
const vethSlack = 4

// setMTU changes an interface of the node, and turns off the segmentation offload with which packets
// of any size pass through virtual devices.
func (n *labNode) setMTU(i, mtu int) {
	n.MTU(iface(i), mtu)
	n.Must(func() error {
		return netlink.LinkSetGSOMaxSegs(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: iface(i)}}, 1)
	})
}

// setSwitchMTU changes the switch's ports on a network.
func (l *networkLab) setSwitchMTU(i, mtu int) {
	for _, n := range l.nodes {
		l.hub.Must(func() error {
			return netlink.LinkSetMTU(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: port(n.number, i)}}, mtu)
		})
	}
}

// newJumboLab starts two nodes whose first network has an MTU of 9000, and waits until they use it.
func newJumboLab(t *testing.T, o Options, networks int) (l *networkLab, a, b *labNode) {
	l = newLab(t, 2, networks)
	a, b = l.nodes[0], l.nodes[1]
	l.setSwitchMTU(0, 9000)
	a.setMTU(0, 9000)
	b.setMTU(0, 9000)
	l.start(o)
	l.awaitHealthy(networks)
	l.awaitRoutes("netA")
	a.awaitMTU(pathmtu.Result{State: pathmtu.Passes, Size: 9000})
	return l, a, b
}

func (l *networkLab) awaitRoutes(via string) {
	l.t.Helper()
	eventually.True(l.t, "routes over "+via, func() bool { return l.nodes[0].via(2) == via && l.nodes[1].via(1) == via })
}

// awaitMTU waits for a verdict on netA.
func (n *labNode) awaitMTU(want pathmtu.Result) {
	n.lab.t.Helper()
	eventually.True(n.lab.t, "the verdict on the MTU", func() bool {
		return slices.ContainsFunc(n.fabric.Paths(), func(p PathStats) bool {
			if p.MTU.Largest == want.Largest+vethSlack {
				p.MTU.Largest = want.Largest
			}
			return p.Network == "netA" && p.MTU == want && p.Usable() == (want.State == pathmtu.Passes)
		})
	})
}

// bulkConnection connects two nodes, and returns a function that sends 1 MiB in each direction.
func bulkConnection(t *testing.T, from, to *labNode) (transfer func()) {
	t.Helper()
	address := netip.AddrPortFrom(clusterAddress(to.number), 9001).String()
	var listener net.Listener
	var client net.Conn
	to.Must(func() (err error) { listener, err = net.Listen("tcp", address); return err })
	defer listener.Close()
	from.Must(func() (err error) { client, err = net.DialTimeout("tcp", address, eventually.Limit); return err })
	server, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = client.Close(), server.Close() })
	return func() {
		t.Helper()
		for _, ends := range [][2]net.Conn{{client, server}, {server, client}} {
			go func() { _, _ = ends[0].Write(make([]byte, 1<<20)) }()
			_ = ends[1].SetReadDeadline(time.Now().Add(eventually.Limit))
			if _, err := io.CopyN(io.Discard, ends[1], 1<<20); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// A switch begins to drop jumbo frames. An open connection moves to the other network, and returns.
func TestBlackHoleIsLeft(t *testing.T) {
	forBothMethods(t, func(t *testing.T, o Options) {
		l, a, b := newJumboLab(t, o, 2)
		transfer := bulkConnection(t, a, b)
		transfer()
		l.setSwitchMTU(0, 1500)
		began := time.Now()
		transfer()
		t.Logf("the transfer took %v", time.Since(began))
		l.awaitRoutes("netB")
		a.awaitMTU(pathmtu.Result{State: pathmtu.Blocked, Size: 9000, Largest: 1500})
		l.setSwitchMTU(0, 9000)
		l.awaitRoutes("netA")
		transfer()
		l.expectNoSuspicion()
	})
}

// Without another network, the connection continues with smaller packets.
func TestOnlyNetworkIsABlackHole(t *testing.T) {
	forBothMethods(t, func(t *testing.T, o Options) {
		l, a, b := newJumboLab(t, o, 1)
		transfer := bulkConnection(t, a, b)
		transfer()
		l.setSwitchMTU(0, 1500)
		transfer()
		a.awaitMTU(pathmtu.Result{State: pathmtu.Blocked, Size: 9000, Largest: 1500})
		transfer()
	})
}

// A connection with jumbo segments moves to a network on which only one node has jumbo frames.
func TestEndsWithDifferentMTUs(t *testing.T) {
	forBothMethods(t, func(t *testing.T, o Options) {
		l, a, b := newJumboLab(t, o, 2)
		transfer := bulkConnection(t, a, b)
		a.setMTU(1, 9000)
		a.Down("netA")
		l.awaitRoutes("netB")
		transfer()
	})
}

// IPv4 heartbeats pass on a network without IPv6, but it cannot carry IPv6 cluster addresses.
func TestNetworkWithoutIPv6(t *testing.T) {
	forBothMethods(t, func(t *testing.T, o Options) {
		l := newLab(t, 2, 2)
		l.start(o)
		l.awaitHealthy(2)
		l.nodes[1].Sysctl("ipv6/conf/netA/disable_ipv6", "1")
		l.awaitRoutes("netB")
		for _, n := range l.nodes {
			eventually.True(t, "only netB is usable", func() bool {
				usable := slices.DeleteFunc(n.fabric.Paths(), func(p PathStats) bool { return !p.Usable() })
				return len(usable) == 1 && usable[0].Network == "netB"
			})
		}
	})
}
