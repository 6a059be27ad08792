package upgrade

import (
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/eventually"
	"lunar/iscsi/pdu"
)

// A node of release 0.7 aborts nothing when a LUN is reset through another node. So the reset is rejected until
// that node is upgraded, and the old node goes on serving.
func TestResetBesideAnOlderNode(t *testing.T) {
	ctx, l := labtest.Open(t, testLimit, "mkfs.xfs", "ip")
	m := &mixedCluster{t: t, ctx: ctx, lab: l}
	c, err := l.Cluster(ctx, lab.ClusterConfig{Size: lunSize, FirstBin: m.releaseDir("612151b"), Lease: lease})
	labtest.Check(t, err)
	labtest.Check(t, c.Serve(ctx, imageSize))
	old, recent := c.Nodes[0], c.Nodes[1]
	login := func(n *lab.ClusterNode) *load.Session {
		s, err := load.Login(ctx, n.Portal(), lab.ClusterTarget, lab.InitiatorPrefix+"reset", 1, eventually.Limit)
		labtest.Check(t, err)
		t.Cleanup(s.Close)
		return s
	}
	reset := func(want pdu.TaskResult) {
		t.Helper()
		if result, err := login(recent).Manage(pdu.LUNReset); err != nil || result != want {
			t.Fatalf("LOGICAL UNIT RESET: result %d, %v; want %d", result, err, want)
		}
	}
	reset(pdu.TaskRejected)
	s := login(old)
	for i := range 2 { // the first gets a unit attention
		a, err := s.Do(load.Write(0, load.Block, true), make([]byte, load.Block), 0)
		if err != nil || i > 0 && a.Err() != nil {
			t.Fatalf("a write through the old node: %v, %v", a.Err(), err)
		}
	}
	s.Close()

	labtest.Check(t, old.Stop())
	old.Bin = l.Bin
	labtest.Check(t, old.Restart(ctx))
	labtest.Check(t, old.AwaitLUN(ctx, lab.ClusterTarget))
	reset(pdu.TaskComplete)
}
