package daemon

import (
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/config"
	"lunar/appliance/machine/restart"
	"lunar/internal/eventually"
)

func problemKinds(t *testing.T, c *api.Client) (kinds []string) {
	t.Helper()
	status, err := c.Status(t.Context())
	must(t, err)
	for _, p := range status.Problems {
		kinds = append(kinds, p.Kind)
	}
	return kinds
}

func TestMaintenanceNeedsASpareNode(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 3)
	c.exportImage(t)
	ctx, one := t.Context(), c.all[0].client
	machine := restart.Node{Client: one, Dir: t.TempDir()}
	draining := func() bool {
		n, err := one.Node(ctx, "n1")
		must(t, err)
		return n.Draining
	}
	eventually.True(t, "all nodes vote", func() bool { s, err := one.Cluster(ctx); return err == nil && s.Living == 3 })
	must(t, machine.CheckSpare(ctx))

	login(t, c.all[0].portal(), initiatorName, iqn)
	_, err := machine.HandOver(ctx, false)
	apitest.WantRefusal(t, err, api.Refused, "last path", initiatorName)
	login(t, c.all[1].portal(), initiatorName, iqn)
	_, err = machine.HandOver(ctx, false)
	must(t, err)
	_, err = c.all[2].client.DrainNode(ctx, "n3")
	apitest.WantRefusal(t, err, api.Refused, "quorum", "n1 is drained")
	must(t, machine.Resume(ctx))

	c.all[2].stop()
	eventually.True(t, "n3 is missed", func() bool {
		kinds := problemKinds(t, one)
		return slices.Contains(kinds, "node-down") && slices.Contains(kinds, "cluster-advice")
	})
	apitest.WantRefusal(t, machine.CheckSpare(ctx), api.Refused, "quorum", "n3 is down")
	_, err = machine.HandOver(ctx, false)
	apitest.WantRefusal(t, err, api.Refused, "quorum", "n3 is down", "--force")
	if draining() {
		t.Fatal("a refused drain has taken effect")
	}

	_, err = one.DrainNode(ctx, "n3")
	must(t, err)
	if kinds := problemKinds(t, one); !slices.Contains(kinds, "node-maintenance") ||
		slices.Contains(kinds, "node-down") || slices.Contains(kinds, "cluster-advice") {
		t.Errorf("the problems during maintenance are %v", kinds)
	}

	_, err = one.ForceDrainNode(ctx, "n1")
	must(t, err)
	_, err = machine.HandOver(ctx, false)
	apitest.WantRefusal(t, err, api.Refused, "quorum") // a drained node is checked again before its restart
	_, err = machine.HandOver(ctx, true)
	must(t, err)
	must(t, machine.Resume(ctx))
	if !draining() {
		t.Error("a restart has ended an administrator's drain")
	}

	_, err = one.EvictNode(ctx, "n3", true)
	must(t, err)
	if _, kept := c.all[0].daemon.parts.membership.LastView(ctx).Drains["n3"]; kept {
		t.Error("a new node with the name of an evicted node would be drained")
	}
}

func TestTrialDemandsTheVolumes(t *testing.T) {
	b := newTestNode(t)
	ctx := t.Context()
	machine := restart.Node{Client: b.start(), Dir: t.TempDir()}
	b.exportImage(b.disk())
	must(t, machine.CheckTrial(ctx, "2")) // begun by a release that records nothing
	must(t, machine.BeginTrial(ctx, "2"))
	machine.Client = b.restart()
	eventually.True(t, "the trial succeeds with the disk", func() bool { return machine.CheckTrial(ctx, "2") == nil })

	b.config.Storage.Devices = []string{t.TempDir() + "/no-driver"}
	machine.Client = b.restart()
	if err := machine.CheckTrial(ctx, "2"); err == nil || !strings.Contains(err.Error(), "Volume1") {
		t.Errorf("a trial without the disk: %v", err)
	}
	must(t, machine.CheckTrial(ctx, "3")) // the record is for another image
	must(t, machine.WaiveTrial())
	must(t, machine.CheckTrial(ctx, "2"))
	must(t, machine.BeginTrial(ctx, "3"))
	must(t, machine.CheckTrial(ctx, "3")) // the disk was lost before this update
}

func TestFenceDeviceIsMissingForANode(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	defer c.stop()
	second := c.all[1]
	for node, missing := range map[string]bool{"n1": false, "n9": true} {
		second.config.Fence.Devices = []config.FenceDevice{{Node: node, Agent: "false"}}
		if got := slices.Contains(problemKinds(t, second.restart()), "fence-agent-missing"); got != missing {
			t.Errorf("with a device for %s, an agent is missing: %v", node, got)
		}
	}
}

// A stopping node closes its ports before it records that it has left. The other nodes must neither evict it nor
// replace it as the database's leader in between, or it would be fenced.
func TestStoppingLeaderIsNotSuspected(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 3)
	defer c.stop()
	var leader api.Node
	readLeader := func() bool {
		s, err := c.all[0].client.Cluster(t.Context())
		i := slices.IndexFunc(s.Nodes, func(n api.Node) bool { return n.Leader })
		if i >= 0 {
			leader = s.Nodes[i]
		}
		return err == nil && s.Living == 3 && i >= 0
	}
	eventually.True(t, "all nodes vote", readLeader)
	before := leader
	c.all[before.Number-1].daemon.parts.membership.AnnounceStop()
	for _, b := range c.all {
		if m := b.daemon.parts.membership; b.config.Node.Name != before.Name {
			eventually.True(t, "the stop is known", func() bool { return m.Current().View().Nodes[before.Name].Stopping })
			m.Suspect(before.Name, before.Incarnation)
		}
	}
	time.Sleep(time.Second) // for an election or eviction that must not happen
	eventually.True(t, "there is a leader", readLeader)
	if leader.Name != before.Name || leader.Incarnation != before.Incarnation {
		t.Errorf("the leader was %+v, and is %+v", before, leader)
	}
}
