package networks

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// shell runs a script on a node.
func (b *testCluster) shell(n *lab.ClusterNode, format string, args ...any) {
	b.t.Helper()
	_, err := n.Run(b.ctx, "sh", "-ec", fmt.Sprintf(format, args...))
	labtest.Check(b.t, err)
}

// awaitProblems waits until a node's status has one problem about networks with that kind and text, or
// none if kind is empty.
func (b *testCluster) awaitProblems(n *lab.ClusterNode, kind, text string) {
	b.t.Helper()
	labtest.Check(b.t, lab.Poll(settleLimit, func() error {
		st, err := n.API.Status(b.ctx)
		found := slices.DeleteFunc(st.Problems, func(p api.Problem) bool { return !strings.Contains(p.Kind, "network") })
		if err != nil || kind == "" && len(found) == 0 ||
			len(found) == 1 && found[0].Kind == kind && strings.Contains(found[0].Text, text) {
			return err
		}
		return fmt.Errorf("node %s has the problems %+v, want %q with %q", n.Name, found, kind, text)
	}))
}

// expectCheck fails unless the worst result of a check has that outcome, and one result has the text.
func (b *testCluster) expectCheck(v *api.Validation, name string, want api.Outcome, text string) {
	b.t.Helper()
	if got, texts := worstOutcome(v, name); got != want || !strings.Contains(strings.Join(texts, "\n"), text) {
		b.t.Errorf("check %s: %s %q, want %s with %q", name, got, texts, want, text)
	}
}

// TestBlackHole lets one switch port drop jumbo frames while all nodes do I/O, and restarts its node.
func TestBlackHole(t *testing.T) {
	b := newTestClusterOf(t, lab.ClusterConfig{Second: true, BeforeInit: func(ctx context.Context, c *lab.Cluster) (err error) {
		for _, n := range c.Nodes {
			err = errors.Join(err, n.Host.SetMTU(ctx, c.Second, 9000))
		}
		return err
	}})
	w := b.beginRun()
	blackHole := networkLoss{
		"jumbo frames dropped",
		func(b *testCluster, n *lab.ClusterNode) error { return n.Host.SetSwitchMTU(b.ctx, b.Second, 1500) },
		func(b *testCluster, n *lab.ClusterNode) error { return n.Host.SetSwitchMTU(b.ctx, b.Second, 9000) },
		time.Second, "network.network-down",
	}
	w.loseAndRestore(b.Nodes[0], blackHole)
	w.finish()

	last := b.Nodes[2]
	labtest.Check(t, blackHole.cut(b, last))
	b.startAll()
	b.awaitNetwork(b.Second, api.NetworkDown, last)
	b.awaitNetwork(b.Second, api.NetworkPartitioned, b.Nodes[0])
	b.awaitProblems(b.Nodes[0], "network-mtu", "9000 bytes, are dropped between")
	v := b.validation(b.Nodes[0])
	b.expectCheck(&v, "nodes", api.Pass, "")
	b.expectCheck(&v, "networks:mtu", api.Failure, "9000 bytes, are dropped between n1 and n3")
	b.expectCheck(&v, "networks:single-point-of-failure", api.Warning, "only network between n1 and n3")
	labtest.Check(t, b.Stop())
}

// startAll starts all nodes at once, and waits until they are ready.
func (b *testCluster) startAll() {
	b.t.Helper()
	labtest.Check(b.t, <-b.beginStart())
}

// beginStart starts all nodes at once. The result arrives when they are ready or have failed.
func (b *testCluster) beginStart() <-chan error {
	each, all := make(chan error, len(b.Nodes)), make(chan error, 1)
	for _, n := range b.Nodes {
		go func() { each <- n.Start(b.ctx) }()
	}
	go func() {
		var err error
		for range b.Nodes {
			err = errors.Join(err, <-each)
		}
		all <- err
	}()
	return all
}

const disableIPv6 = "echo 1 >/proc/sys/net/ipv6/conf/%s/disable_ipv6"

// TestIPv6OffLater turns IPv6 off on one interface of a member, and on all of a node that wants to join.
func TestIPv6OffLater(t *testing.T) {
	onlyLong(t)
	b := newTestClusterOf(t, lab.ClusterConfig{Nodes: 2, Second: true})
	first, second := b.Nodes[0], b.Nodes[1]
	b.awaitNetwork(b.Second, api.NetworkUp, b.Nodes...)
	b.prefer(b.Second)
	device := second.Host.Device(b.Second)
	b.shell(second, disableIPv6, device)
	b.awaitRoutes(b.networkName(b.Network), b.Nodes...)
	b.awaitNetwork(b.Second, api.NetworkDown, b.Nodes...)
	cause := fmt.Sprintf("%[1]s of n2 has no IPv6 (net.ipv6.conf.%[1]s.disable_ipv6 is 1)", device)
	b.awaitProblems(first, "network-no-ipv6", cause)
	v := b.validation(first)
	b.expectCheck(&v, "networks:ipv6", api.Failure, cause)
	b.expectCheck(&v, "networks:single-point-of-failure", api.Warning, "only network")
	b.shell(second, "echo 0 >/proc/sys/net/ipv6/conf/%s/disable_ipv6", device)
	b.awaitProblems(first, "", "")

	joining, err := b.StartNonMember(b.ctx, 0)
	labtest.Check(t, err)
	b.shell(joining, disableIPv6, device)
	b.shell(joining, disableIPv6, joining.Host.Device(b.Network))
	token, err := first.API.NewToken(b.ctx, api.NewToken{})
	labtest.Check(t, err)
	join := api.Join{Address: first.Address, Token: token.Token}
	if _, err := joining.API.JoinCluster(b.ctx, join); err == nil || !strings.Contains(err.Error(), device+" of n3 has no IPv6") {
		t.Fatalf("a join without IPv6: %v", err)
	}
	b.shell(joining, "echo 0 >/proc/sys/net/ipv6/conf/%s/disable_ipv6", device)
	_, err = joining.API.JoinCluster(b.ctx, join)
	labtest.Check(t, err)
	labtest.Check(t, errors.Join(joining.Stop(), b.Stop()))
}

// TestIPv6OffAtInit has one network without IPv6 from the start. It must still carry the cluster alone.
func TestIPv6OffAtInit(t *testing.T) {
	onlyLong(t)
	b := newTestClusterOf(t, lab.ClusterConfig{Nodes: 2, Second: true, BeforeInit: func(ctx context.Context, c *lab.Cluster) error {
		for _, n := range c.Nodes {
			if _, err := n.Run(ctx, "sh", "-c", fmt.Sprintf(disableIPv6, n.Host.Device(c.Second))); err != nil {
				return err
			}
		}
		return nil
	}})
	st, err := b.Nodes[0].API.Cluster(b.ctx)
	labtest.Check(t, err)
	if a, err := netip.ParseAddr(st.Address); err != nil || !a.Is4() {
		t.Fatalf("cluster address %q", st.Address)
	}
	b.awaitNetwork(b.Second, api.NetworkUp, b.Nodes...)
	labtest.Check(t, b.Nodes[1].Host.Cut(b.ctx, b.Network))
	b.awaitRoutes(b.networkName(b.Second), b.Nodes...)
	_, err = b.Nodes[1].API.CreateTargetFor(b.ctx, lab.ClusterTarget, api.AllInitiators)
	labtest.Check(t, err)
	labtest.Check(t, b.Stop())
}

// TestLocalBridges gives each node libvirt's bridge with a guest, and Docker's without a container.
func TestLocalBridges(t *testing.T) {
	onlyLong(t)
	b := newTestClusterOf(t, lab.ClusterConfig{Nodes: 2})
	for _, n := range b.Nodes {
		b.shell(n, `ip link add virbr0 up type bridge; ip address add 192.168.122.1/24 dev virbr0
			ip link add vnet0 up master virbr0 type veth peer name guest-%[1]s; ip link set guest-%[1]s up
			ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0`, n.Name)
	}
	labtest.Check(t, lab.Poll(settleLimit, func() error {
		all, err := b.Nodes[0].API.Networks(b.ctx)
		local := slices.DeleteFunc(slices.Clone(all.Networks), func(w api.Network) bool { return !w.Local || len(w.Members) != 2 })
		if err == nil && (len(all.Networks) != 3 || len(local) != 2 || len(all.Warnings) > 0) {
			err = fmt.Errorf("networks: %+v", all)
		}
		return err
	}))
	b.awaitProblems(b.Nodes[0], "", "")
	v := b.validation(b.Nodes[0])
	b.expectCheck(&v, "networks:duplicate-addresses", api.Pass, "")
	b.expectCheck(&v, "networks:mtu", api.Pass, "")
	b.expectCheck(&v, "networks:single-point-of-failure", api.Warning, "only network")
	labtest.Check(t, b.Stop())
}
