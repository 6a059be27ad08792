package daemon

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/config"
	"lunar/datapath/device/loopdev"
	"lunar/internal/eventually"
)

// safeLease is a lease that a loaded machine renews in time.
const safeLease = config.Duration(20 * time.Second)

// inCluster gives the node a cluster address and safeLease.
func (b *testNode) inCluster() *testNode {
	b.config.Cluster.Lease = safeLease
	b.config.Cluster.Address = fmt.Sprintf("127.0.%d.1", os.Getpid()%250+1)
	b.config.ISCSI.Portals = []string{b.config.Cluster.Address + ":0"}
	return b
}

func TestClusterOfNone(t *testing.T) {
	b := newTestNode(t)
	c, ctx := b.start(), t.Context()
	s, err := c.Cluster(ctx)
	must(t, err)
	if s.ID != "" || s.Node != "n1" || len(s.Nodes) != 1 || s.Nodes[0].State != api.NodeUp {
		t.Fatalf("cluster %+v", s)
	}
	_, err = c.JoinCluster(ctx, api.Join{Address: "127.0.0.1", Token: "x"})
	apitest.WantRefusal(t, err, api.Invalid, "token")
	_, err = c.SetNetwork(ctx, "Network1", api.SetNetwork{})
	apitest.WantRefusal(t, err, api.NotFound, "not in a cluster")
	apitest.WantRefusal(t, c.LeaveCluster(ctx, api.Leave{}), api.NotFound, "not in a cluster", "cluster init")
	_, err = c.NewToken(ctx, api.NewToken{})
	apitest.WantRefusal(t, err, api.NotFound, "cluster init")
	_, err = c.DrainNode(ctx, "n1")
	apitest.WantRefusal(t, err, api.NotFound, "not in a cluster")
	_, err = c.EvictNode(ctx, "n1", true)
	apitest.WantRefusal(t, err, api.NotFound, "not in a cluster")
	if d, err := c.Node(ctx, "n1"); err != nil || !d.Present || d.State != api.NodeUp {
		t.Fatalf("node %+v, %v", d, err)
	}
	_, err = c.Node(ctx, "n2")
	apitest.WantRefusal(t, err, api.NotFound, "node list")
}

// awaitLogout waits until the node has no iSCSI sessions.
func awaitLogout(t *testing.T, c *api.Client) {
	t.Helper()
	eventually.True(t, "the initiators are logged out", func() bool {
		s, err := c.Sessions(t.Context())
		return err == nil && len(s.Sessions) == 0
	})
}

func TestInitKeepsWhatIsExported(t *testing.T) {
	b := newTestNode(t).inCluster()
	c, ctx := b.start(), t.Context()
	b.exportImage(b.disk())
	before, err := c.Targets(ctx)
	must(t, err)
	must(t, qemuIO(t, b.portal(), "", "write -P 7 1M 64k", "flush"))
	awaitLogout(t, c)

	s, err := c.InitCluster(ctx)
	must(t, err)
	if s.ID == "" || s.Voters != 1 || s.Living != 1 || s.Leader != "n1" || len(s.Nodes) != 1 ||
		s.Nodes[0].Number != 1 || s.Nodes[0].Coordinates != 1 {
		t.Fatalf("cluster %+v", s)
	}
	after, err := c.Targets(ctx)
	must(t, err)
	if fmt.Sprint(before) != fmt.Sprint(after) {
		t.Fatalf("targets before %+v\nafter %+v", before, after)
	}
	must(t, qemuIO(t, b.portal(), "", "read -P 7 1M 64k", "write -P 8 2M 64k"))
	awaitLogout(t, c)
	_, err = c.InitCluster(ctx)
	apitest.WantRefusal(t, err, api.Exists, "already in a cluster")
	apitest.WantRefusal(t, c.LeaveCluster(ctx, api.Leave{}), api.Busy, "last node", "--force")
	must(t, qemuIO(t, b.portal(), "", "read -P 8 2M 64k"))
	awaitLogout(t, c)

	m, err := c.MoveVolume(ctx, "Volume1", "n1")
	if err != nil || m.Node != "n1" {
		t.Fatalf("move %+v, %v", m, err)
	}
	_, err = c.MoveVolume(ctx, "Volume1", "")
	apitest.WantRefusal(t, err, api.Unavailable, "no other node")
	d, err := c.DrainNode(ctx, "n1")
	must(t, err)
	if len(d.Moved) != 0 || len(d.Stay) != 1 || d.Stay[0] != "Volume1" {
		t.Fatalf("drained %+v", d)
	}
	if n, err := c.Node(ctx, "n1"); err != nil || n.State != api.NodeDraining || !n.Volumes[0].Path || !n.Volumes[0].Coordinates {
		t.Fatalf("node %+v, %v", n, err)
	}
	must(t, c.ResumeNode(ctx, "n1"))
	_, err = c.EvictNode(ctx, "n1", true)
	apitest.WantRefusal(t, err, api.Invalid, "cluster leave")

	must(t, c.LeaveCluster(ctx, api.Leave{Force: true}))
	if v, err := c.Volumes(ctx); err != nil || len(v) != 0 {
		t.Fatalf("volumes %+v, %v", v, err)
	}
	if s, err := c.Cluster(ctx); err != nil || s.ID != "" {
		t.Fatalf("cluster %+v, %v", s, err)
	}
}

func TestInitRefusesWithInitiators(t *testing.T) {
	b := newTestNode(t).inCluster()
	c, ctx := b.start(), t.Context()
	b.exportImage(b.disk())
	login(t, b.portal(), initiatorName, iqn)
	_, err := c.InitCluster(ctx)
	apitest.WantRefusal(t, err, api.Busy, "logged in", "session list")
	if s, err := c.Sessions(ctx); err != nil || len(s.Sessions) != 1 || s.Sessions[0].Node != "n1" {
		t.Fatalf("sessions %+v, %v", s, err)
	}
}

func TestFailedSwitchLeavesTheNodeWorking(t *testing.T) {
	b := newTestNode(t).inCluster()
	c, ctx := b.start(), t.Context()
	b.exportImage(b.disk())
	membership := b.daemon.parts.membership.Current()
	_, err := c.JoinCluster(ctx, api.Join{Address: "127.0.0.1:1", Token: "lunar-nonsense"})
	apitest.WantRefusal(t, err, api.Invalid, "join token")
	if b.daemon.parts.membership.Current() != membership {
		t.Error("a malformed token has taken the node offline")
	}

	taken, err := net.Listen("tcp", fmt.Sprint(b.config.Cluster.Address, ":", members.NodePort))
	must(t, err)
	defer taken.Close()
	if _, err := c.InitCluster(ctx); err == nil {
		t.Fatal("a cluster was created on a port that is taken")
	}
	must(t, qemuIO(t, b.portal(), "", "write -P 7 1M 64k", "read -P 7 1M 64k"))
}

func TestSaveAndRestore(t *testing.T) {
	b := newTestNode(t).inCluster()
	c, ctx := b.start(), t.Context()
	_, err := c.InitCluster(ctx)
	must(t, err)
	_, err = c.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	var saved bytes.Buffer
	about, err := c.SaveCluster(ctx, &saved)
	must(t, err)
	if about.Node != "n1" || about.Bytes != int64(saved.Len()) || about.Cluster == "" {
		t.Fatalf("saved %+v, %d bytes", about, saved.Len())
	}
	must(t, c.DeleteTarget(ctx, iqn, false))
	file := filepath.Join(t.TempDir(), "saved")
	must(t, os.WriteFile(file, saved.Bytes(), 0o600))

	var out, complaint bytes.Buffer
	if code := restoreFile(ctx, b.config, &commandOptions{restore: file}, &out, &complaint); code != exitFailed ||
		!strings.Contains(complaint.String(), "systemctl stop") {
		t.Fatalf("exit %d: %s", code, &complaint)
	}
	b.stop()
	if code := restoreFile(ctx, b.config, &commandOptions{restore: file}, &out, &complaint); code != exitOK {
		t.Fatalf("exit %d: %s", code, &complaint)
	}
	var restored api.Saved
	must(t, json.Unmarshal(out.Bytes(), &restored))
	c = b.start()
	if all, err := c.Targets(ctx); err != nil || len(all) != 1 {
		t.Fatalf("targets %+v, %v", all, err)
	}
	left, err := os.ReadDir(b.config.StateDir)
	must(t, err)
	for _, e := range left {
		if strings.HasPrefix(e.Name(), "save-") {
			t.Errorf("%s was left", e.Name())
		}
	}
}

func TestNodesAskEachOther(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	ctx, one, two := t.Context(), c.all[0].client, c.all[1].client
	c.exportImage(t)
	_, err := one.MoveVolume(ctx, "Volume1", "n1") // either node may have won the first election
	must(t, err)

	login(t, c.all[1].portal(), initiatorName, iqn)
	s, err := one.Sessions(ctx)
	if err != nil || len(s.Sessions) != 1 || s.Sessions[0].Node != "n2" || len(s.Silent) != 0 {
		t.Fatalf("sessions %+v, %v", s, err)
	}
	eventually.True(t, "n1 counts the session of n2", func() bool {
		targets, err := one.Targets(ctx)
		return err == nil && targets[0].Sessions == 1 && len(targets[0].Silent) == 0
	})
	apitest.WantRefusal(t, one.DeleteTarget(ctx, iqn, false), api.Refused, "on node n2", "--force")
	eventually.True(t, "n1 knows that n2 redirects, since it shares the coordinator's kernel", func() bool {
		v, err := one.Volume(ctx, "Volume1")
		must(t, err)
		if len(v.Nodes) != 2 || v.Nodes[0].Node != "n1" || v.Nodes[1].Node != "n2" {
			t.Fatalf("volume %+v", v)
		}
		return v.Nodes[1].State == api.Redirected
	})
	apitest.WantRefusal(t, two.LeaveCluster(ctx, api.Leave{}), api.Busy, "logged in")

	m, err := one.MoveVolume(ctx, "Volume1", "n2")
	if err != nil || m.Node != "n2" {
		t.Fatalf("moved %+v, %v", m, err)
	}
	_, err = one.DrainNode(ctx, "n2")
	apitest.WantRefusal(t, err, api.Refused, "1 host would lose the last path", initiatorName, "--force")
	d, err := one.ForceDrainNode(ctx, "n2")
	if err != nil || len(d.Moved) != 1 || len(d.Stay) != 0 {
		t.Fatalf("drained %+v, %v", d, err)
	}
	if n, err := two.Node(ctx, "n2"); err != nil || n.State != api.NodeDrained {
		t.Fatalf("node %+v, %v", n, err)
	}
	must(t, two.ResumeNode(ctx, "n2"))
	_, err = one.EvictNode(ctx, "n2", false)
	apitest.WantRefusal(t, err, api.Refused, "alive", "cluster leave")
}

func TestLeaveAndComeBack(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	ctx, one, two := t.Context(), c.all[0].client, c.all[1].client
	c.exportImage(t)
	must(t, two.LeaveCluster(ctx, api.Leave{}))
	if all, err := one.Nodes(ctx); err != nil || len(all) != 1 {
		t.Fatalf("nodes %+v, %v", all, err)
	}
	if all, err := two.Targets(ctx); err != nil || len(all) != 0 {
		t.Fatalf("targets %+v, %v", all, err)
	}
	const deleted = iqn + "-deleted" // a target that the node had while it ran alone
	must(t, c.all[1].daemon.db.RetireNumbers(ctx, deleted, []records.UsedNumber{{Number: 3}}))
	token, err := one.NewToken(ctx, api.NewToken{Seconds: 60})
	must(t, err)
	s, err := two.JoinCluster(ctx, api.Join{Address: c.all[0].config.Cluster.Address, Token: token.Token})
	if err != nil || len(s.Nodes) != 2 {
		t.Fatalf("cluster %+v, %v", s, err)
	}
	if used, err := c.all[0].daemon.db.UsedNumbers(ctx, deleted); err != nil || len(used) != 1 {
		t.Errorf("the cluster knows the retired numbers %v: %v", used, err)
	}
	c.awaitServed(t)
	_, err = two.JoinCluster(ctx, api.Join{Address: c.all[0].config.Cluster.Address, Token: token.Token})
	apitest.WantRefusal(t, err, api.Exists, "already")
}

func TestEvictANodeThatIsOff(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 3)
	ctx, one, last := t.Context(), c.all[0].client, c.all[2]
	c.exportImage(t)
	last.stop()
	eventually.True(t, "the node is down", func() bool {
		n, err := one.Node(ctx, "n3")
		return err == nil && n.State == api.NodeDown
	})
	e, err := one.EvictNode(ctx, "n3", false)
	must(t, err)
	if len(e.Fenced) != 1 || len(e.Notes) != 0 {
		t.Fatalf("evicted %+v", e)
	}
	var out, complaint bytes.Buffer
	if code := leaveOffline(c.all[0].config, &out, &complaint); code != exitFailed ||
		!strings.Contains(complaint.String(), "systemctl stop") {
		t.Fatalf("exit %d: %s", code, &complaint)
	}
	if code := leaveOffline(last.config, &out, &complaint); code != exitOK {
		t.Fatalf("exit %d: %s", code, &complaint)
	}
	if s, err := last.start().Cluster(ctx); err != nil || s.ID != "" || s.Nodes[0].State != api.NodeUp {
		t.Fatalf("cluster %+v, %v", s, err)
	}
	c.all[1].stop() // the only voter ends last
}

// TestEvictedNodeLivesOn does not use the evict command, which would kill the node and so this test
// process.
func TestEvictedNodeLivesOn(t *testing.T) {
	loopdev.NeedsDirect(t)
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 3)
	ctx, one := t.Context(), c.all[0].client
	c.exportImage(t)
	eventually.True(t, "n3 coordinates", func() bool {
		_, _ = one.MoveVolume(ctx, "Volume1", "n3")
		v, err := one.Volume(ctx, "Volume1")
		return err == nil && v.Coordinator == "n3"
	})
	must(t, c.all[0].daemon.db.Evict(ctx, "n3"))
	last := c.all[2]
	eventually.True(t, "the node knows", func() bool {
		s, err := last.client.Cluster(ctx)
		return err == nil && strings.Contains(s.Reason, "evicted")
	})
	// The takeover waits for n3's lease. A write would get BUSY several times by then, and QEMU
	// pauses longer after each, soon for half a minute.
	eventually.True(t, "another node has taken over", func() bool {
		return slices.ContainsFunc(c.all[:2], func(b *testNode) bool {
			return b.daemon.parts.failover.Coordinates(b.daemon.parts.volumes.All()[0])
		})
	})
	if err := qemuIO(t, c.all[1].portal(), "", "write -P 9 1M 64k"); err != nil {
		t.Fatal(err)
	}
	must(t, last.client.LeaveCluster(ctx, api.Leave{Force: true}))
	if s, err := last.client.Cluster(ctx); err != nil || s.ID != "" {
		t.Fatalf("cluster %+v, %v", s, err)
	}
	if all, err := one.Nodes(ctx); err != nil || len(all) != 2 {
		t.Fatalf("nodes %+v, %v", all, err)
	}
	c.all[1].stop() // the only voter ends last
}

// exportImage creates a volume with an image that every node exports.
func (c *testCluster) exportImage(t *testing.T) {
	t.Helper()
	t.Cleanup(c.stop)
	ctx, first := t.Context(), c.all[0].client
	_, err := first.AddVolume(ctx, api.AddVolume{Device: c.loops[0].Path, Format: "xfs", AllowUnfenced: true})
	must(t, err)
	_, err = first.CreateImage(ctx, api.CreateImage{Image: "Volume1/disk.img", Size: 64 << 20})
	must(t, err)
	_, err = first.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	_, err = first.Map(ctx, iqn, api.Map{Image: "Volume1/disk.img"})
	must(t, err)
	c.awaitServed(t)
}

// awaitServed waits until every node offers the LUN.
func (c *testCluster) awaitServed(t *testing.T) {
	t.Helper()
	for _, b := range c.all {
		eventually.True(t, "the LUN is on every node", func() bool {
			all, err := b.client.Targets(t.Context())
			return err == nil && len(all) == 1 && len(all[0].LUNs) == 1 && all[0].LUNs[0].State == api.LUNOnline
		})
	}
}
