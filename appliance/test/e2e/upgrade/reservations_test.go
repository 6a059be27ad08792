package upgrade

import (
	"encoding/binary"
	"fmt"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/eventually"
)

// Each registration is in force on all nodes at once: beside a node of release 0.7, after its upgrade, and after it
// has gone back, which needs the compact record converted. A dead node does not block the older node.
func TestReservationsBesideAnOlderNode(t *testing.T) {
	ctx, l := labtest.Open(t, testLimit, "mkfs.xfs", "ip")
	release := (&mixedCluster{t: t, ctx: ctx, lab: l}).releaseDir("612151b")
	c, err := l.Cluster(ctx, lab.ClusterConfig{Size: lunSize, FirstBin: release, Lease: lease})
	labtest.Check(t, err)
	labtest.Check(t, c.Serve(ctx, imageSize))
	var hosts uint32
	send := func(n *lab.ClusterNode, cdb, list []byte, want int) []byte {
		t.Helper()
		s, err := load.Login(ctx, n.Portal(), lab.ClusterTarget, fmt.Sprint(lab.InitiatorPrefix, hosts), 1, eventually.Limit)
		labtest.Check(t, err)
		defer s.Close()
		const unitAttention = 6
		for {
			a, err := s.Do(cdb, list, want)
			labtest.Check(t, err)
			if a.Key() != unitAttention {
				labtest.Check(t, a.Err())
				return a.Data
			}
		}
	}
	register := func(nodes []*lab.ClusterNode, count int) {
		t.Helper()
		for i := range count {
			hosts++
			cdb, list := load.ReserveOut(load.PRRegister, 0, 0, uint64(hosts))
			send(nodes[i%len(nodes)], cdb, list, 0)
			for _, n := range nodes {
				if got := binary.BigEndian.Uint32(send(n, load.ReserveIn(0), nil, 256)[4:]) / 8; got != hosts {
					t.Fatalf("node %s has %d of %d registrations", n.Name, got, hosts)
				}
			}
		}
	}
	restart := func(bin string) {
		labtest.Check(t, c.Nodes[0].Stop())
		c.Nodes[0].Bin = bin
		labtest.Check(t, c.Nodes[0].Restart(ctx))
		labtest.Check(t, c.Nodes[0].AwaitLUN(ctx, lab.ClusterTarget))
	}
	register(c.Nodes, 100)
	restart(l.Bin)
	register(c.Nodes, len(c.Nodes)+1) // the last through the upgraded node, which knows that all are upgraded
	restart(release)
	register(c.Nodes, len(c.Nodes))
	c.Nodes[2].Kill()
	register(c.Nodes[:2], 2)
}
