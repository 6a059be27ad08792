package netft

import (
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"lunar/internal/eventually"
	"lunar/netft/detector"
)

// changes lists an administrator's changes to a running node's network. Each ends with a working
// one.
var changes = []struct {
	name string
	do   func(*networkLab, *labNode)
}{
	{"IPv6 off and on", func(_ *networkLab, n *labNode) {
		n.Sysctl("ipv6/conf/all/disable_ipv6", "1")
		time.Sleep(2 * detector.Fast().Threshold())
		n.Sysctl("ipv6/conf/all/disable_ipv6", "0")
	}},
	{"interface renamed", func(_ *networkLab, n *labNode) { n.rename("netA", "lan"); n.rename("lan", "netA") }},
	{"interface made again", func(l *networkLab, n *labNode) {
		l.hub.Must(func() error {
			return netlink.LinkDel(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: port(n.number, 0)}})
		})
		l.plug(n, 0)
		n.Address("netA", "10.1.0.1/24")
	}},
	{"another MTU", func(_ *networkLab, n *labNode) { n.MTU("netA", 1300); n.MTU("netA", 1280); n.MTU("netA", 1500) }},
	{"addresses taken away", func(_ *networkLab, n *labNode) {
		n.RemoveAddress("netA", "10.1.0.1/24")
		time.Sleep(2 * detector.Fast().Threshold())
		n.Address("netA", "10.1.0.1/24")
	}},
	{"cluster address taken away", func(_ *networkLab, n *labNode) {
		n.RemoveAddress("lunar0", clusterAddress(1).String()+"/128")
	}},
	{"cluster interface deleted", func(_ *networkLab, n *labNode) {
		n.Must(func() error { return netlink.LinkDel(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lunar0"}}) })
	}},
	{"all routes flushed", func(_ *networkLab, n *labNode) {
		n.Must(func() error {
			list, err := netlink.RouteListFiltered(netlink.FAMILY_V6, &netlink.Route{}, 0)
			for i := range list {
				_ = netlink.RouteDel(&list[i]) // some are the kernel's
			}
			return err
		})
	}},
}

func (n *labNode) rename(from, to string) {
	n.Must(func() error {
		l, err := netlink.LinkByName(from)
		if err != nil {
			return err
		}
		return netlink.LinkSetName(l, to)
	})
}

// TestChangesUnderWay applies each change to one of two nodes, after which data must flow again.
func TestChangesUnderWay(t *testing.T) {
	forBothMethods(t, func(t *testing.T, o Options) {
		l := newLab(t, 2, 1)
		a := l.nodes[0]
		l.start(o)
		l.awaitHealthy(1)
		for _, c := range changes {
			began := time.Now()
			c.do(l, a)
			l.awaitHealthy(1)
			eventually.True(t, c.name+": the route", func() bool {
				return a.via(2) == "netA" && l.nodes[1].via(1) == "netA"
			})
			s := newStream(t, a, l.nodes[1])
			s.awaitTraffic()
			s.stop()
			t.Logf("%s: well after %v", c.name, time.Since(began).Round(time.Millisecond))
		}
	})
}
