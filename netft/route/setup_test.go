package route

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"

	"github.com/vishvananda/netlink"
	"go.uber.org/goleak"

	"lunar/internal/eventually"
	"lunar/netft/internal/netnstest"
	"lunar/netft/network"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const patience = eventually.Limit

// addressFamilies describes the addressing of a test's networks.
type addressFamilies struct {
	name    string
	cluster func(id string, number uint16) netip.Addr
	ipv4    bool
	ipv6    bool
}

var kinds = []addressFamilies{
	{"IPv6 only", network.ClusterAddress, false, true},
	{"IPv4 only", network.ClusterAddress4, true, false},
	{"both", network.ClusterAddress, true, true},
	{"IPv4 address over IPv6", network.ClusterAddress4, false, true},
}

// testMachine is a node: a namespace with eth0 and eth1, each on a network with the other machine.
type testMachine struct {
	*netnstest.Namespace
	t       *testing.T
	number  uint16
	cluster netip.Addr
	manager *Manager
}

// machines returns two nodes. They have addresses, and no routes yet.
func machines(t *testing.T, k addressFamilies) (a, b *testMachine) {
	t.Helper()
	a, b = newMachine(t, k, 1), newMachine(t, k, 2)
	for i := range 2 {
		name := fmt.Sprintf("eth%d", i)
		netnstest.Cable(a.Namespace, name, b.Namespace, name)
		for _, m := range []*testMachine{a, b} {
			m.addAddresses(k, i)
		}
	}
	a.start(k)
	b.start(k)
	return a, b
}

func newMachine(t *testing.T, k addressFamilies, number uint16) *testMachine {
	m := &testMachine{Namespace: netnstest.New(t), t: t, number: number, cluster: k.cluster("test", number)}
	if !k.ipv6 {
		m.Sysctl("ipv6/conf/default/disable_ipv6", "1")
	}
	return m
}

func (m *testMachine) addAddresses(k addressFamilies, i int) {
	name := fmt.Sprintf("eth%d", i)
	if k.ipv4 {
		m.Address(name, fmt.Sprintf("10.0.%d.%d/24", i, m.number))
	}
	if k.ipv6 {
		// A link-local address that the test knows, beside the kernel's own.
		m.Address(name, fmt.Sprintf("fe80::%d:%d/64", i, m.number))
	}
}

func (m *testMachine) start(k addressFamilies) {
	m.t.Helper()
	m.manager = m.newManager()
	m.t.Cleanup(func() {
		if err := m.manager.Close(); err != nil {
			m.t.Error(err)
		}
	})
}

func (m *testMachine) newManager() *Manager {
	m.t.Helper()
	var k *Manager
	m.Must(func() (err error) { k, err = Start(m.cluster, slog.New(slog.DiscardHandler)); return err })
	return k
}

// to returns the route to a peer over eth0 or eth1.
func (m *testMachine) to(k addressFamilies, peer *testMachine, i int, metric uint32) Route {
	m.t.Helper()
	via := netip.MustParseAddr(fmt.Sprintf("fe80::%d:%d", i, peer.number))
	if !k.ipv6 || k.ipv4 && m.cluster.Is4() {
		via = netip.MustParseAddr(fmt.Sprintf("10.0.%d.%d", i, peer.number))
	}
	return Route{Peer: peer.cluster, Via: via, Index: m.Link(fmt.Sprintf("eth%d", i)), Metric: metric}
}

// routes returns all routes to the address, as "interface index/metric/protocol".
func (m *testMachine) routes(to netip.Addr) []string {
	m.t.Helper()
	var out []string
	m.Must(func() error {
		family := netlink.FAMILY_V6
		if to.Is4() {
			family = netlink.FAMILY_V4
		}
		list, err := netlink.RouteListFiltered(family, &netlink.Route{}, 0)
		for _, r := range list {
			if d, ok := destination(r); ok && d == to {
				out = append(out, fmt.Sprintf("%d/%d/%d", r.LinkIndex, r.Priority, r.Protocol))
			}
		}
		return err
	})
	slices.Sort(out)
	return out
}

func (m *testMachine) expectRoutes(to netip.Addr, want ...string) {
	m.t.Helper()
	eventually.NoError(m.t, "the routes to "+to.String(), func() error {
		if got := m.routes(to); !slices.Equal(got, want) {
			return fmt.Errorf("%v, want %v", got, want)
		}
		return nil
	})
}

func (m *testMachine) set(routes ...Route) {
	m.t.Helper()
	if err := m.manager.Set(routes, []string{"eth0", "eth1"}); err != nil {
		m.t.Fatal(err)
	}
}

// listen starts an echo server on the cluster address.
func (m *testMachine) listen() net.Addr {
	m.t.Helper()
	var l net.Listener
	m.Must(func() (err error) {
		l, err = net.Listen("tcp", netip.AddrPortFrom(m.cluster, 0).String())
		return err
	})
	var serving sync.WaitGroup
	ended, end := context.WithCancel(context.Background())
	serving.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			stop := context.AfterFunc(ended, func() { _ = c.Close() })
			serving.Go(func() {
				_, _ = io.Copy(c, c)
				stop()
				_ = c.Close()
			})
		}
	})
	m.t.Cleanup(func() {
		_ = l.Close()
		end()
		serving.Wait()
	})
	return l.Addr()
}

// dial connects with the source address of the route.
func (m *testMachine) dial(to net.Addr) net.Conn {
	m.t.Helper()
	var c net.Conn
	m.Must(func() (err error) {
		c, err = net.DialTimeout(to.Network(), to.String(), patience)
		return err
	})
	m.t.Cleanup(func() { _ = c.Close() })
	if got := netip.MustParseAddrPort(c.LocalAddr().String()).Addr(); got != m.cluster {
		m.t.Fatalf("the connection is from %s, not from the cluster address %s", got, m.cluster)
	}
	return c
}
