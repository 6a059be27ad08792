package cluster

import (
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

// TestRevertWhileANodeIsAway gives a LUN's path another file. The node sees no change of the LUN's
// record, and has the old file open.
func TestRevertWhileANodeIsAway(t *testing.T) {
	b := newTestClusterOf(t, lab.ClusterConfig{Front: true, Lease: labtest.ExpiringLease().String()}, testLimit)
	coordinator := b.coordinator()
	away, d := b.Others(coordinator)[0], b.diskAt(coordinator, "host")
	b.mustDo(d, load.Write(0, load.Block, false), filled(1), 0)
	labtest.Check(t, coordinator.Script(b.ctx, "snapshot create "+lab.ClusterImage+" --name s"))
	b.mustDo(d, load.Write(0, load.Block, false), filled(2), 0)
	d.Close()

	labtest.Check(t, away.Isolate(b.ctx))
	for _, command := range []string{
		"target unmap " + lab.ClusterTarget + " 0 --force",
		"snapshot revert " + lab.ClusterImage + "@s --force",
		"target map " + lab.ClusterTarget + " " + lab.ClusterImage + " --lun 0",
		"target map " + lab.ClusterTarget + " " + lab.ClusterImage + "@s --lun 1",
	} { // they wait until the node is out
		labtest.Check(t, lab.Poll(time.Minute, func() error { return coordinator.Script(b.ctx, command) }))
	}
	if err := away.API.UnmapLUN(b.ctx, lab.ClusterTarget, 1, true); err == nil || api.CodeOf(err) == api.NotFound {
		t.Errorf("the node that is away answers for a LUN that it has not seen: %v", err)
	}
	labtest.Check(t, away.Reconnect(b.ctx))
	b.awaitServing(away)
	b.expectEverywhere("a revert", 0, filled(1))
}
