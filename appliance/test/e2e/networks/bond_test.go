package networks

import (
	"context"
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

// bondScript bonds the cards $1 and $2, and gives the bond the address $3 and a VLAN with the address $4.
const bondScript = `modprobe -a bonding 8021q
ip link del bond0 2>/dev/null || true
ip link add bond0 type bond mode active-backup miimon 100
for card in $1 $2; do
	ip link set $card down
	ip address flush dev $card
	ip link set $card master bond0
done
ip link set bond0 up
ip address add $3 dev bond0
ip link add bond0.20 link bond0 up type vlan id 20
ip address add $4 dev bond0.20`

// bondCards connects each node to two switches by one bond, which carries an untagged network and a VLAN.
func bondCards(ctx context.Context, c *lab.Cluster) error {
	if err := c.Network.Interconnect(ctx, c.Second); err != nil {
		return err
	}
	for i, n := range c.Nodes {
		err := n.Host.AtBoot(ctx, bondScript, n.Host.Device(c.Network), n.Host.Device(c.Second),
			n.Address+"/24", fmt.Sprintf("10.99.20.%d/24", i+1))
		if err != nil {
			return err
		}
	}
	return nil
}

// TestBondAndVLANOnOwnKernels runs the cluster's traffic over a VLAN on a bond while all nodes do I/O.
// First the bond's active link fails, and then the VLAN.
func TestBondAndVLANOnOwnKernels(t *testing.T) {
	onlyLong(t)
	b := newTestClusterOf(t, lab.ClusterConfig{OwnKernels: true, Second: true, BeforeInit: bondCards})
	backup := b.Second
	b.Second = &lab.Network{Subnet: netip.MustParsePrefix("10.99.20.0/24")}
	w := b.beginRun()
	n := b.Nodes[0]
	b.awaitProblems(n, "", "")
	v := b.validation(n)
	b.expectCheck(&v, "networks:mtu", api.Pass, "")
	b.expectCheck(&v, "networks:settings", api.Pass, "")
	b.expectCheck(&v, "networks:single-point-of-failure", api.Warning, "all networks between n1 and n2 run over bond0 of n1")

	for _, links := range [][2]*lab.Network{{b.Network, backup}, {backup, b.Network}} {
		began := time.Now()
		labtest.Check(t, n.Host.Cut(b.ctx, links[0]))
		labtest.Check(t, lab.Poll(settleLimit, func() error {
			active, err := n.Run(b.ctx, "cat", "/sys/class/net/bond0/bonding/active_slave")
			if err == nil && strings.TrimSpace(active) != n.Host.Device(links[1]) {
				err = fmt.Errorf("the bond uses %q", active)
			}
			return err
		}))
		time.Sleep(2 * time.Second)
		b.awaitNetwork(b.Second, api.NetworkUp, b.Nodes...)
		b.awaitRoutes(w.second, b.Nodes...)
		w.checkStalls("the bond's active link cut", began, 0)
		labtest.Check(t, n.Host.Restore(b.ctx, links[0]))
	}

	b.shell(n, "ip link set bond0.20 down")
	b.awaitRoutes(w.first, n)
	b.awaitProblems(n, "network-down", w.second)
	b.shell(n, "ip link set bond0.20 up")
	b.awaitRoutes(w.second, b.Nodes...)
	w.checkMembership()
	w.ioLoad.Finish(b.ctx)
	for _, err := range w.ioLoad.Record.Errors() {
		t.Error(err)
	}

	// A bond without an address of its own remains a network by its link-local addresses.
	for _, n := range b.Nodes {
		b.shell(n, "ip -4 address flush dev bond0")
	}
	labtest.Check(t, lab.Poll(settleLimit, func() error {
		all, err := n.API.Networks(b.ctx)
		down := func(w api.Network) bool { return w.State != api.NetworkUp }
		up := slices.DeleteFunc(slices.Clone(all.Networks), down)
		linkLocal := func(w api.Network) bool { return slices.Equal(w.Subnets, []string{"fe80::/64"}) }
		if err == nil && (len(all.Networks) != 2 || len(up) != 2 || !slices.ContainsFunc(up, linkLocal)) {
			err = fmt.Errorf("networks: %+v", all.Networks)
		}
		return err
	}))
	labtest.Check(t, b.Eject(b.ctx))
	labtest.Check(t, b.Stop())
	labtest.Check(t, b.CheckFileSystem(b.ctx))
}
