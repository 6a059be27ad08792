package daemon

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/config"
	"lunar/appliance/service/alerts/alerttest"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/site"
	"lunar/internal/bars"
	"lunar/internal/eventually"
)

// newSiteNode starts a node with an empty Volume1, at an address of its own.
func startSiteNode(t *testing.T, last int) *testNode {
	b := newTestNode(t)
	b.config.Engine.Rings = 1
	b.config.Replication.Address = fmt.Sprintf("127.0.1.%d:3347", last)
	b.start()
	return b
}

func newSiteNode(t *testing.T, last int) *testNode {
	b := startSiteNode(t, last)
	_, err := b.client.AddVolume(t.Context(), api.AddVolume{Device: b.disk(), Format: "xfs"})
	must(t, err)
	return b
}

// pairAs makes b a site of far, which is called "far" at b.
func (b *testNode) pairAs(name string, far *testNode, allow ...string) {
	b.t.Helper()
	token, err := far.client.CreateSiteToken(b.t.Context(), api.CreateSiteToken{
		Name: name, SiteRules: api.SiteRules{Allow: allow},
	})
	must(b.t, err)
	_, err = b.client.PairSite(b.t.Context(), api.PairSite{Name: "far", Token: token.Token})
	must(b.t, err)
	b.awaitSite("far", len(token.Addresses))
}

// newSites returns two paired nodes. The first exports Volume1/vm/disk.img, and may replicate to Volume1/dr.
func newSites(t *testing.T) (near, far *testNode) {
	near, far = newSiteNode(t, 1), newSiteNode(t, 2)
	near.exportTo(far)
	return near, far
}

func (b *testNode) exportTo(far *testNode) {
	t, ctx := b.t, b.t.Context()
	b.pairAs("near", far, "Volume1/dr")
	_, err := b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/vm/disk.img", Size: 64 << 20})
	must(t, err)
	_, err = b.client.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	_, err = b.client.Map(ctx, iqn, api.Map{Image: "Volume1/vm/disk.img"})
	must(t, err)
}

func pausedReplica() api.CreateReplica {
	return api.CreateReplica{Name: "vm", Sources: []string{"Volume1/vm"}, Site: "far", To: "Volume1/dr", Paused: true}
}

func (b *testNode) createReplica(r api.CreateReplica) {
	b.t.Helper()
	_, err := b.client.CreateReplica(b.t.Context(), r)
	must(b.t, err)
}

func (b *testNode) runReplica() api.ReplicaPoint {
	b.t.Helper()
	point, err := b.client.RunReplica(b.t.Context(), "vm")
	must(b.t, err)
	return point
}

func (b *testNode) awaitReplica(what string, holds func(*api.Replica) bool) {
	b.t.Helper()
	eventually.NoError(b.t, what, func() error {
		r, err := b.client.Replica(b.t.Context(), "vm")
		if err == nil && !holds(&r) {
			err = fmt.Errorf("%+v", r)
		}
		return err
	})
}

func (b *testNode) replicaRecord() records.Replica {
	b.t.Helper()
	all, err := b.daemon.db.ReplicaStore().List(b.t.Context())
	must(b.t, err)
	return all[slices.IndexFunc(all, func(r records.Replica) bool { return r.Name == "vm" })]
}

func (b *testNode) pauseReplica(paused bool) {
	b.t.Helper()
	_, err := b.client.ChangeReplica(b.t.Context(), "vm", api.ChangeReplica{Paused: &paused})
	must(b.t, err)
}

// writeNoise fills the first 8 MiB of the LUN with what cannot be compressed.
func (b *testNode) writeNoise() {
	b.t.Helper()
	noise, file := make([]byte, 8<<20), filepath.Join(b.t.TempDir(), "noise")
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
	must(b.t, os.WriteFile(file, noise, 0o600))
	must(b.t, qemuIO(b.t, b.portal(), "", "write -s "+file+" 0 8M", "flush"))
}

func TestReplicaFailsOverAndBack(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	ctx := t.Context()
	must(t, qemuIO(t, near.portal(), "", "write -P 1 0 4M", "flush"))
	order := pausedReplica()
	order.Paused = false
	near.createReplica(order)
	near.createReplica(order) // a repeat changes nothing
	far.awaitReplica("the first copy comes unasked", func(r *api.Replica) bool {
		return r.Newest != "" && !r.LastSuccess.IsZero() && r.Remote == "Volume1" &&
			slices.Equal(r.Sources, []string{"Volume1/dr/vm"})
	})
	for _, name := range []string{"lunar_replica_behind_seconds", "lunar_replica_last_success_timestamp_seconds"} {
		if !far.scrape()[name] {
			t.Errorf("no metric %s", name)
		}
	}

	began := time.Now()
	test, err := far.client.TestReplica(ctx, "vm", api.TestReplica{})
	bars.AtMost(t, "a test of a replica", time.Since(began), 5*time.Second)
	if err != nil || len(test.Images) != 1 {
		t.Fatalf("test %+v, %v", test, err)
	}
	_, err = far.client.TestReplica(ctx, "vm", api.TestReplica{})
	apitest.WantRefusal(t, err, api.Exists, "--end")
	apitest.WantRefusal(t, far.client.DeleteReplica(ctx, "vm", true), api.Busy, "--end")
	must(t, far.client.EndReplicaTest(ctx, "vm", false))

	must(t, qemuIO(t, near.portal(), "", "write -P 2 1M 1M", "flush"))
	awaitLogout(t, near.client)
	_, err = far.client.FailoverReplica(ctx, "vm", api.FailoverReplica{})
	must(t, err)
	near.awaitReplica("it keeps what standbys do", func(r *api.Replica) bool { return r.Keep == roles.DefaultStandbyKeep })
	must(t, qemuIO(t, far.portal(), "", "read -P 1 0 1M", "read -P 2 1M 1M", "write -P 3 2M 1M", "flush"))
	if point := far.runReplica(); point.Sent > 1<<20 {
		t.Errorf("more than the difference has gone back: %+v", point)
	}

	awaitLogout(t, far.client)
	_, err = near.client.FailoverReplica(ctx, "vm", api.FailoverReplica{})
	must(t, err)
	must(t, qemuIO(t, near.portal(), "", "read -P 2 1M 1M", "read -P 3 2M 1M", "read -P 1 3M 1M"))

	eventually.True(t, "the standby knows the new term", func() bool {
		return far.replicaRecord().Head.Term == near.replicaRecord().Head.Term
	})
	_, err = far.client.FailoverReplica(ctx, "vm", api.FailoverReplica{Unplanned: true, KeepIdentity: true})
	must(t, err)
	near.awaitProblem("replica-stale", true)
	awaitLogout(t, near.client)
	_, err = near.client.ReleaseReplica(ctx, "vm", api.ReleaseReplica{})
	must(t, err)
	near.awaitProblem("replica-stale", false)

	apitest.WantRefusal(t, near.client.DeleteReplica(ctx, "vm", false), api.Refused, "--force")
	must(t, near.client.DeleteReplica(ctx, "vm", true))
	_, err = far.client.RunReplica(ctx, "vm")
	apitest.WantRefusal(t, err, api.NotFound, "replica set NAME --to")
	must(t, far.client.DeleteReplica(ctx, "vm", true))
	must(t, qemuIO(t, far.portal(), "", "read -P 1 0 1M"))
}

func TestReplicaStaysInItsPlace(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	ctx := t.Context()
	near.createImages("db/a.img", "web/a.img")
	far.createImages("dr/own/db/a.img", "dr/web/own.img")
	near.createReplica(pausedReplica())
	for _, c := range []struct {
		change func(*api.CreateReplica)
		code   api.Code
		says   string
	}{
		{func(r *api.CreateReplica) { r.Name = "a/b" }, api.Invalid, "name"},
		{func(r *api.CreateReplica) { r.Name = "vm" }, api.Exists, "another replica"},
		{func(r *api.CreateReplica) { r.Sources = nil }, api.Invalid, "needs a volume"},
		{func(r *api.CreateReplica) { r.Sources = []string{"Volume1"} }, api.Exists, "belongs to replica vm"},
		{func(r *api.CreateReplica) { r.Sources = []string{"Volume1/none"} }, api.NotFound, "no image"},
		{func(r *api.CreateReplica) { r.Sources = append(r.Sources, "V2/a") }, api.Invalid, "not in Volume1"},
		{func(r *api.CreateReplica) { r.Site = "none" }, api.NotFound, "site list"},
		{func(r *api.CreateReplica) { r.To = "" }, api.Invalid, "VOLUME/FOLDER"},
		{func(r *api.CreateReplica) { r.To = "Volume1" }, api.Forbidden, "only to Volume1/dr"},
		{func(r *api.CreateReplica) { r.To = "Volume2/dr" }, api.Forbidden, "only to Volume1/dr"},
		{func(r *api.CreateReplica) { r.To = "Volume1/dr/../x" }, api.Invalid, "dot path components"},
		{func(r *api.CreateReplica) { r.To = "Volume1/dr/vm" }, api.Exists, "site far"},
		{func(r *api.CreateReplica) { r.To = "Volume1/dr/own" }, api.Forbidden, "its own images"},
		{func(r *api.CreateReplica) { r.EveryNS = int64(time.Second) }, api.Invalid, "a minute"},
		{func(r *api.CreateReplica) { r.Rate = -1 }, api.Invalid, "rate"},
		{func(r *api.CreateReplica) { r.Keep = "all" }, api.Invalid, "fewer than"},
	} {
		r := pausedReplica()
		r.Name, r.Sources = "db", []string{"Volume1/db"}
		c.change(&r)
		_, err := near.client.CreateReplica(ctx, r)
		apitest.WantRefusal(t, err, c.code, c.says)
	}
	for _, b := range []*testNode{near, far} {
		if all, err := b.client.Replicas(ctx); err != nil || len(all) != 1 {
			t.Fatalf("replicas %+v, %v", all, err)
		}
	}

	// The standby's rules hold for each point, and its sources follow the primary's.
	_, err := far.client.ChangeSite(ctx, "near", api.ChangeSite{Allow: &[]string{"Volume1/dr/vm"}})
	must(t, err)
	near.runReplica()
	wider := api.ChangeReplica{Sources: []string{"Volume1/vm", "Volume1/web"}}
	_, err = near.client.ChangeReplica(ctx, "vm", wider)
	must(t, err)
	_, err = near.client.RunReplica(ctx, "vm")
	apitest.WantRefusal(t, err, api.Forbidden, "Volume1/dr/web")
	_, err = far.client.ChangeSite(ctx, "near", api.ChangeSite{Allow: &[]string{"Volume1/dr"}})
	must(t, err)
	_, err = near.client.RunReplica(ctx, "vm")
	apitest.WantRefusal(t, err, api.Forbidden, "its own images")
	must(t, far.client.DeleteImage(ctx, "Volume1/dr/web/own.img", true))
	near.runReplica()
	far.awaitReplica("it has both sources", func(r *api.Replica) bool { return len(r.Sources) == 2 })

	// No failover makes an image of the standby a part of the replica, and a test tells so.
	_, err = far.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/dr/vm/own.img", Size: 1 << 20})
	apitest.WantRefusal(t, err, api.Refused, "would block a failover", "outside the replica's sources")
	far.createUnchecked("dr/vm/own.img")
	_, err = far.client.TestReplica(ctx, "vm", api.TestReplica{})
	must(t, err)
	far.awaitProblem("replica-blocked", true)
	_, err = far.client.FailoverReplica(ctx, "vm", api.FailoverReplica{Unplanned: true, KeepIdentity: true})
	apitest.WantRefusal(t, err, api.Exists, "Volume1/dr/vm/own.img")
	must(t, far.client.DeleteImage(ctx, "Volume1/dr/vm/own.img", true))

	// After a failover, the other site gets no more of this one than it was given.
	_, err = far.client.FailoverReplica(ctx, "vm", api.FailoverReplica{})
	must(t, err)
	far.awaitProblem("replica-blocked", false)
	near.pauseReplica(false)
	_, err = far.client.ChangeReplica(ctx, "vm", api.ChangeReplica{Sources: []string{"Volume1/dr"}})
	must(t, err)
	_, err = far.client.RunReplica(ctx, "vm")
	apitest.WantRefusal(t, err, api.Forbidden, "may replicate nowhere")

	_, err = far.client.ChangeSite(ctx, "near", api.ChangeSite{Keep: new("600 last")})
	apitest.WantRefusal(t, err, api.Invalid, "fewer than 500 points")

	// A third site cannot reach the replica, even by its ID.
	third := newSiteNode(t, 3)
	third.pairAs("third", far, "Volume1")
	stored, err := far.daemon.db.ReplicaStore().List(ctx)
	must(t, err)
	link, err := third.daemon.parts.sites.Connect(ctx, "far", "")
	must(t, err)
	defer link.Close()
	for _, route := range []string{"locate", "hello", "offer", "commit", "yield"} {
		_, err = site.Call[any](ctx, link, "/replica/"+route, map[string]string{"id": stored[0].ID})
		apitest.WantRefusal(t, err, api.NotFound, "no such replica")
	}

	// The site of the replica cannot write its record, or the log, without end.
	link, err = near.daemon.parts.sites.Connect(ctx, "far", "")
	must(t, err)
	defer link.Close()
	began := time.Now()
	const calls = 50
	for i := range calls {
		notice := records.ReplicaNotice{Place: "Volume1", Every: time.Hour + time.Duration(i)}
		_, err = site.Call[any](ctx, link, "/replica/locate", map[string]any{"id": stored[0].ID, "body": notice})
		must(t, err)
	}
	changes := 0
	must(t, far.daemon.events.Events(ctx, false, func(e api.Event) error {
		changes += strings.Count(e.Text, "was changed at site near: every 1h")
		return nil
	}))
	if took := time.Since(began); took < 900*time.Millisecond || changes == 0 || changes > 11+int(took/(10*time.Second)) {
		t.Errorf("%d calls took %v, and made %d events", calls, took, changes)
	}
}

// A slow transfer keeps no volume online and no node running, and goes on afterwards.
func TestReplicaYieldsToItsVolume(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	ctx := t.Context()
	near.writeNoise()
	order := pausedReplica()
	order.Paused, order.Rate = false, 32<<10
	near.createReplica(order)
	underWay := func() {
		t.Helper()
		far.awaitStatus("data arrives", func(s *api.Status) bool { return s.Replicas[0].Waiting > 0 })
	}
	for _, b := range []*testNode{far, near} {
		underWay()
		must(t, b.client.OfflineVolume(ctx, "Volume1", true))
		b.bringOnline()
		near.pauseReplica(true) // spares the wait for the next try
		near.pauseReplica(false)
	}
	underWay()
	far.stop()
	_, err := near.client.ChangeReplica(ctx, "vm", api.ChangeReplica{Rate: new(int64(0))})
	must(t, err)
	near.awaitProblem("replica-failing", true)
	near.awaitReplica("it knows what waits", func(r *api.Replica) bool { return r.Waiting > 1<<20 && r.Newest == "" })
	must(t, qemuIO(t, near.portal(), "", "write -P 1 16M 16M", "flush"))
	_, err = near.client.RunReplica(ctx, "vm")
	apitest.WantRefusal(t, err, api.Unavailable, "site far")
	near.awaitReplica("later points wait too", func(r *api.Replica) bool { return r.Waiting > 17<<20 })
	far.config.Alerts.Delay = config.Duration(time.Second)
	far.start()
	near.awaitReplica("all has arrived", func(r *api.Replica) bool { return r.Newest != "" && r.Waiting == 0 })
	near.awaitProblem("replica-failing", false)

	// What a new disk holds does not push the good points out.
	_, err = near.client.ReplaceVolume(ctx, "Volume1", api.ReplaceVolume{Device: near.disk(), Force: true})
	must(t, err)
	near.awaitProblem("replica-stale", true)

	stored, err := far.daemon.db.ReplicaStore().List(ctx)
	must(t, err)
	device := far.daemon.parts.volumes.All()[0].Record().Device
	must(t, far.client.EjectVolume(ctx, "Volume1"))
	far.awaitProblem("replica-failing", true)
	hook := alerttest.Webhook(t, "127.0.0.1", nil)
	_, err = far.client.SetAlertChannel(ctx, "hook", hook.Settings)
	must(t, err)
	eventually.True(t, "an alert arrives", func() bool {
		return strings.Contains(strings.Join(hook.Bodies(), ""), `"replica-failing"`)
	})
	apitest.WantRefusal(t, far.client.DeleteReplica(ctx, "vm", false), api.Refused, "add the volume again")
	must(t, far.client.DeleteReplica(ctx, "vm", true))

	// The volume comes back with points that have no record, and whose ID is in use on another volume.
	stored[0].VolumeID = "elsewhere"
	must(t, far.daemon.db.ReplicaStore().Add(ctx, &stored[0], func([]records.Replica) error { return nil }))
	_, err = far.client.AddVolume(ctx, api.AddVolume{Device: device})
	must(t, err)
	far.awaitProblem("replica-leftover", true)
	apitest.WantRefusal(t, far.client.DeleteReplica(ctx, stored[0].ID, false), api.Refused, "--force")
	must(t, far.client.DeleteReplica(ctx, stored[0].ID, true))
	far.awaitProblem("replica-leftover", false)
	apitest.WantRefusal(t, far.client.DeleteReplica(ctx, stored[0].ID, true), api.NotFound)
}

// First copies have all slots at both sites, and an earlier point waits behind them.
func TestReplicaFailsOverPastFirstCopies(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	ctx := t.Context()
	near.writeNoise()
	near.createReplica(pausedReplica())
	near.runReplica()
	const slots, reserved = 8, "iqn.2026-01.lunar.replica-test:mine"
	for i := range slots {
		order := pausedReplica()
		order.Name, order.Paused, order.Rate = fmt.Sprint("slow", i), false, 16<<10
		order.Sources = []string{"Volume1/" + order.Name}
		_, err := near.client.CreateImage(ctx, api.CreateImage{Image: order.Sources[0], From: "Volume1/vm/disk.img"})
		must(t, err)
		near.createReplica(order)
	}
	far.awaitStatus("all first copies arrive", func(s *api.Status) bool {
		return len(slices.DeleteFunc(s.Replicas, func(r api.Replica) bool { return r.Waiting == 0 })) == slots
	})
	eventually.True(t, "a metric has the megabytes that wait", func() bool {
		return waitingMegabytes.Match(far.metricsText())
	})
	must(t, qemuIO(t, near.portal(), "", "write -P 4 0 1M", "flush"))
	ran := make(chan error, 1)
	go func() { _, err := near.client.RunReplica(ctx, "vm"); ran <- err }()
	eventually.True(t, "a point waits", func() bool { return near.replicaRecord().Sending != "" || len(ran) > 0 })

	near.createImages("vm/other.img")
	_, err := near.client.CreateTargetFor(ctx, reserved, api.AllInitiators)
	must(t, err)
	_, err = near.client.Map(ctx, reserved, api.Map{Image: "Volume1/vm/other.img"})
	must(t, err)
	awaitLogout(t, near.client)
	r, err := far.client.FailoverReplica(ctx, "vm", api.FailoverReplica{})
	must(t, err)
	<-ran
	must(t, qemuIO(t, far.portal(), "", "read -P 4 0 1M"))
	if !strings.Contains(strings.Join(r.Warnings, "\n"), "the other site says: target "+reserved+" is skipped") {
		t.Errorf("warnings %q", r.Warnings)
	}
}

var waitingMegabytes = regexp.MustCompile(`(?m)^lunar_replica_waiting_bytes\{.*"slow0".*\} [1-8](\.\d+)?e\+06$`)

func TestReplicaIsSeededFromBackup(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	ctx, carried := t.Context(), t.TempDir()
	near.createImages("other.img")
	near.writeNoise()
	_, err := near.client.RunBackup(ctx, api.RunBackup{Volume: "Volume1", To: carried})
	must(t, err)
	must(t, qemuIO(t, near.portal(), "", "write -P 5 1M 1M", "flush"))
	near.createReplica(pausedReplica())

	_, err = near.client.SeedReplica(ctx, "vm", api.SeedReplica{From: carried})
	apitest.WantRefusal(t, err, api.Invalid, "not the standby")
	seeded, err := far.client.SeedReplica(ctx, "vm", api.SeedReplica{From: carried})
	if err != nil || !slices.Equal(seeded.Images, []string{"vm/disk.img"}) {
		t.Fatalf("seeded %+v, %v", seeded, err)
	}
	if point := near.runReplica(); point.Sent != 1<<20 {
		t.Errorf("not just the difference has travelled: %+v", point)
	}
	_, err = far.client.SeedReplica(ctx, "vm", api.SeedReplica{From: carried})
	apitest.WantRefusal(t, err, api.Exists, "first copy")
	_, err = far.client.FailoverReplica(ctx, "vm", api.FailoverReplica{Unplanned: true, KeepIdentity: true})
	must(t, err)
	must(t, qemuIO(t, far.portal(), "", "read -P 5 1M 1M"))
}

// The coordinator moves while its cluster receives, and again while it sends. Commands go to the other node.
func TestReplicaFollowsTheCoordinator(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c, ctx := newTestCluster(t, 2), t.Context()
	defer c.stop()
	one, two, single := c.all[0], c.all[1], newSiteNode(t, 99)
	_, err := one.client.AddVolume(ctx, api.AddVolume{Device: c.loops[0].Path, Format: "xfs", AllowUnfenced: true})
	must(t, err)
	single.exportTo(one)
	single.writeNoise()
	order := pausedReplica()
	order.Paused, order.Rate = false, 32<<10
	single.createReplica(order)
	moveMidway := func(from, to, sender *testNode) {
		t.Helper()
		to.awaitReplica("the other node knows what waits", func(r *api.Replica) bool { return r.Waiting > 0 })
		eventually.NoError(t, "the volume moves", func() error {
			_, err := from.client.MoveVolume(ctx, "Volume1", to.config.Node.Name)
			return err
		})
		_, err := sender.client.ChangeReplica(ctx, "vm", api.ChangeReplica{Rate: new(int64(0))})
		must(t, err)
	}
	moveMidway(one, two, single)
	one.awaitReplica("the first copy arrives", func(r *api.Replica) bool { return r.Newest != "" })
	must(t, qemuIO(t, single.portal(), "", "write -P 6 16M 1M", "flush"))
	awaitLogout(t, single.client)
	_, err = one.client.FailoverReplica(ctx, "vm", api.FailoverReplica{})
	must(t, err)

	must(t, qemuIO(t, one.portal(), "", "read -P 6 16M 1M", "write -P 7 32M 8M", "flush"))
	_, err = one.client.ChangeReplica(ctx, "vm", api.ChangeReplica{NoCompress: new(true)})
	must(t, err)
	ran := make(chan error, 1)
	go func() { _, err := one.client.RunReplica(ctx, "vm"); ran <- err }()
	single.awaitReplica("the next point arrives", func(r *api.Replica) bool { return r.Waiting > 1<<20 })
	moveMidway(two, one, one)
	must(t, <-ran)
	_, err = single.client.FailoverReplica(ctx, "vm", api.FailoverReplica{Unplanned: true, KeepIdentity: true})
	must(t, err)
	must(t, qemuIO(t, single.portal(), "", "read -P 6 16M 1M", "read -P 7 32M 8M"))
}
