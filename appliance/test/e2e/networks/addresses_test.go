package networks

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// listenEverywhere restarts the nodes with the default portal, which has all addresses.
func listenEverywhere(ctx context.Context, c *lab.Cluster) error {
	for _, n := range c.Nodes {
		text, err := os.ReadFile(n.ConfigPath)
		if err != nil {
			return err
		}
		if err := os.WriteFile(n.ConfigPath, regexp.MustCompile(`(?m)^portals = .*$`).ReplaceAll(text, nil), 0o600); err != nil {
			return err
		}
		if err := n.Stop(); err != nil {
			return err
		}
		if err := n.Start(ctx); err != nil {
			return err
		}
	}
	return nil
}

// awaitDiscovery waits until libiscsi, asking the first node on one network, learns exactly the portals
// of all nodes on the wanted ones.
func (b *testCluster) awaitDiscovery(asked *lab.Network, wanted ...*lab.Network) {
	b.t.Helper()
	var want []string
	for _, segment := range wanted {
		for i := range b.Nodes {
			want = append(want, fmt.Sprintf("Portal:%s:3260,%d", segment.Address(byte(i+1)), i+1))
		}
	}
	slices.Sort(want)
	labtest.Check(b.t, lab.Poll(settleLimit, func() error {
		text, err := lab.Run(b.ctx, "iscsi-ls", "iscsi://"+asked.Address(1).String())
		got := regexp.MustCompile(`Portal:\S+`).FindAllString(text, -1)
		slices.Sort(got)
		if err == nil && !slices.Equal(got, want) {
			err = fmt.Errorf("discovery at %s: %v, want %v", asked.Address(1), got, want)
		}
		return err
	}))
}

// TestDiscovery asks on two networks without a gateway, and then on a management and a storage network.
func TestDiscovery(t *testing.T) {
	b := newTestClusterOf(t, lab.ClusterConfig{Second: true, BeforeInit: listenEverywhere})
	_, err := b.Nodes[0].API.CreateTargetFor(b.ctx, lab.ClusterTarget, api.AllInitiators)
	labtest.Check(t, err)
	management, storage := b.Network, b.Second
	b.awaitDiscovery(management, management, storage)
	for _, n := range b.Nodes {
		b.shell(n, "ip route add default via %s", management.Address(254))
	}
	b.awaitDiscovery(management, management)
	b.awaitDiscovery(storage, storage)
	b.checkRoleNone(storage)
	labtest.Check(t, b.Stop())
}

// checkRoleNone closes a network to hosts, and opens it again.
func (b *testCluster) checkRoleNone(segment *lab.Network) {
	b.t.Helper()
	w, err := b.network(b.Nodes[0], segment)
	labtest.Check(b.t, err)
	_, err = b.Nodes[0].API.SetNetwork(b.ctx, w.Name, api.SetNetwork{Role: new(api.RoleNone)})
	labtest.Check(b.t, err)
	for i, n := range b.Nodes {
		labtest.Check(b.t, lab.Poll(settleLimit, func() error {
			if _, err := lab.Run(b.ctx, "iscsi-ls", "iscsi://"+segment.Address(byte(i+1)).String()); err == nil {
				return fmt.Errorf("node %s accepts a login on a network with the role none", n.Name)
			}
			return nil
		}))
	}
	_, err = b.Nodes[0].API.SetNetwork(b.ctx, w.Name, api.SetNetwork{Role: new(api.RoleClient)})
	labtest.Check(b.t, err)
	b.awaitDiscovery(segment, b.Network, segment)
}

// TestRenumbered starts a cluster with other subnets and other hardware addresses on both its networks.
// While the cables are out, the nodes must name the change. Then they must find each other.
func TestRenumbered(t *testing.T) {
	for name, family := range map[string]lab.Family{"dual stack": 0, "IPv4": lab.IPv4} {
		t.Run(name, func(t *testing.T) {
			if family == lab.IPv4 {
				onlyLong(t)
			}
			b := newTestClusterOf(t, lab.ClusterConfig{Second: true, Family: family, BeforeInit: listenEverywhere})
			segments := []*lab.Network{b.Network, b.Second}
			b.awaitNetwork(b.Second, api.NetworkUp, b.Nodes...)
			labtest.Check(t, b.Stop())
			for i, n := range b.Nodes {
				for k, segment := range segments {
					labtest.Check(t, n.Host.Cut(b.ctx, segment))
					b.shell(n, `ip link set %[1]s down; ip address flush dev %[1]s; ip link set %[1]s address 02:99:00:00:0%[2]d:0%[3]d up
						ip address add 10.99.%[2]d.%[3]d/24 dev %[1]s`, n.Host.Device(segment), k, i+1)
				}
			}
			started := b.beginStart()
			b.awaitRefusal(b.Nodes[0], "from "+b.Network.Address(1).String(), "to 10.99.0.1/24", "Change addresses")
			for _, n := range b.Nodes {
				for _, segment := range segments {
					labtest.Check(t, n.Host.Restore(b.ctx, segment))
				}
			}
			labtest.Check(t, <-started)
			for k := range segments {
				b.awaitNetwork(&lab.Network{Subnet: netip.MustParsePrefix(fmt.Sprintf("10.99.%d.0/24", k))}, api.NetworkUp, b.Nodes...)
			}
			b.awaitProblems(b.Nodes[0], "", "")
			labtest.Check(t, b.Stop())
		})
	}
}

// awaitRefusal waits until lunarctl fails on a node that is starting, with all of the texts.
func (b *testCluster) awaitRefusal(n *lab.ClusterNode, texts ...string) {
	b.t.Helper()
	labtest.Check(b.t, lab.Poll(settleLimit, func() error {
		out, err := n.Ctl(b.ctx, "target", "list")
		said := fmt.Sprint(out, err)
		if slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(said, text) }) {
			return fmt.Errorf("node %s says %s, want %q", n.Name, said, texts)
		}
		return nil
	}))
}
