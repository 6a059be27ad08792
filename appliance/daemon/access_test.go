package daemon

import (
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/internal/eventually"
)

func TestNewTargetIsClosed(t *testing.T) {
	b := newTestNode(t)
	c, ctx := b.start(), t.Context()
	b.exportImage(b.disk())
	must(t, c.DeleteTarget(ctx, iqn, true))
	for _, allow := range [][]string{{"not a name"}, {api.AllInitiators, initiatorName}} {
		_, err := c.CreateTargetFor(ctx, iqn, allow...)
		apitest.WantRefusal(t, err, api.Invalid)
	}
	made, err := c.CreateTarget(ctx, iqn)
	if err != nil || !made.Restricted || len(made.Allow) > 0 {
		t.Fatalf("%+v, %v", made, err)
	}
	_, err = c.Map(ctx, iqn, api.Map{Image: "Volume1/disk.img"})
	must(t, err)
	if qemuIO(t, b.portal(), "", "read 0 4k") == nil {
		t.Fatal("an initiator that nobody has allowed reads the disk")
	}
	status, err := c.Status(ctx)
	if err != nil || slices.ContainsFunc(status.Problems, func(p api.Problem) bool { return p.Kind == "target-closed" }) {
		t.Errorf("%+v, %v", status.Problems, err)
	}
	must(t, c.Allow(ctx, iqn, "iqn.2008-11.org.linux-kvm"))
	must(t, qemuIO(t, b.portal(), "", "read 0 4k"))
}

// wantSessions checks which initiators are logged in to a target on this node.
func (b *testNode) wantSessions(hosts ...string) {
	b.t.Helper()
	var got []string
	for _, s := range b.daemon.front.Sessions() {
		got = append(got, strings.TrimPrefix(s.Initiator, initiatorOf("")))
	}
	if !slices.Equal(got, hosts) {
		b.t.Fatalf("the sessions are %q, want %q", got, hosts)
	}
}

// logInAll logs hosts in to a target, and waits until the node lists the sessions.
func (b *testNode) logInAll(target string, hosts ...string) {
	for _, host := range hosts {
		login(b.t, b.portal(), initiatorOf(host), target).command(make([]byte, 16), nil, 0)
	}
}

func TestRevocationEndsSessionsOnEveryNode(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	cluster := newTestCluster(t, 2)
	defer cluster.stop()
	ctx, c, n2 := t.Context(), cluster.all[0].client, cluster.all[1]
	cluster.exportImage(t)
	cluster.awaitServed(t)
	n2.logInAll(iqn, "a", "b", "c")
	apitest.WantRefusal(t, c.Allow(ctx, iqn, initiatorOf("a")), api.Refused, "on node n2", "target restrict")
	restricted, err := c.RestrictTarget(ctx, iqn)
	if want := []string{initiatorOf("a"), initiatorOf("b"), initiatorOf("c")}; !slices.Equal(restricted.Allow, want) {
		t.Fatalf("%+v, %v", restricted, err)
	}
	apitest.WantRefusal(t, c.Disallow(ctx, iqn, initiatorOf("a")), api.Refused, "on node n2", "--force")
	n2.wantSessions("a", "b", "c")
	must(t, c.DisallowInitiator(ctx, iqn, initiatorOf("a"), true))
	n2.wantSessions("b", "c")

	ended, err := c.EndSessions(ctx, api.EndSessions{Initiator: initiatorOf("b")})
	if err != nil || len(ended.Sessions) != 1 {
		t.Fatalf("%+v, %v", ended, err)
	}
	n2.wantSessions("c")

	chap := api.SetCHAP{User: "u", Secret: "twelve-letters"}
	apitest.WantRefusal(t, c.SetCHAP(ctx, iqn, chap), api.Refused, "--keep-sessions")
	chap.KeepSessions = true
	must(t, c.SetCHAP(ctx, iqn, chap))
	must(t, c.Disallow(ctx, iqn, initiatorOf("b"))) // which waits until n2 has applied the record
	n2.wantSessions("c")
	must(t, c.SetCHAP(ctx, iqn, api.SetCHAP{User: chap.User, Secret: chap.Secret, Force: true}))
	n2.wantSessions()

	must(t, c.SetCHAP(ctx, iqn, api.SetCHAP{Remove: true}))
	must(t, c.Disallow(ctx, iqn, initiatorOf("c")))
	n2.wantAdmitted(iqn, "")
}

func TestForcedChangesEndSessions(t *testing.T) {
	b, ctx := newAttachNode(t), t.Context()
	const open = iqn + "-open"
	_, err := b.client.CreateTargetFor(ctx, open, api.AllInitiators)
	must(t, err)
	_, err = b.client.RestrictTarget(ctx, open)
	apitest.WantRefusal(t, err, api.Refused, "no initiator is logged in")
	b.logInAll(open, "a", "d")
	must(t, b.client.AllowInitiator(ctx, open, initiatorOf("d"), true))
	b.wantSessions("d")

	b.logInAll(b.mapToGroup(attachedImage), "a")
	chap := api.SetCHAP{User: "u", Secret: "twelve-letters"}
	apitest.WantRefusal(t, b.client.SetHostGroupCHAP(ctx, "pve", chap), api.Refused, "is logged in")
	chap.Force = true
	must(t, b.client.SetHostGroupCHAP(ctx, "pve", chap))
	b.wantSessions("d")
}

func TestReturningNodeRestrictsAnOpenTarget(t *testing.T) {
	b, ctx := newAttachNode(t), t.Context()
	const open = iqn + "-open"
	_, err := b.client.CreateTargetFor(ctx, open, api.AllInitiators)
	must(t, err)
	b.logInAll(open, "a", "b")
	end, err := b.daemon.parts.changes.Acquire(ctx) // the reconciler cannot run
	must(t, err)
	defer end()
	_, err = b.daemon.db.UpdateTarget(ctx, open, func(r *records.Target) error {
		r.AllowInitiator(initiatorOf("b"))
		return nil
	})
	must(t, err)
	must(t, b.daemon.parts.targets.ShutOutDetached(ctx))
	b.wantSessions("b")
}

// storeCHAP changes a target's account behind the node's back.
func (b *testNode) storeCHAP(target string, endSessions bool) {
	b.t.Helper()
	_, err := b.daemon.db.UpdateTarget(b.t.Context(), target, func(r *records.Target) error {
		sealed := b.daemon.db.Seal("twelve-letters", "chap "+target+" u")
		r.CHAP = &records.CHAP{User: "u", Sealed: sealed}
		r.CHAP.SetEndSessions(endSessions)
		return nil
	})
	must(b.t, err)
}

// A node of 0.8 asks nobody, and promises that a new secret applies from the next login.
func TestCHAPOfAnOlderNodeKeepsSessions(t *testing.T) {
	b, ctx := newAttachNode(t), t.Context()
	const open = iqn + "-open"
	must(t, errorOf(b.client.CreateTargetFor(ctx, open, api.AllInitiators)))
	b.logInAll(open, "a")
	b.storeCHAP(open, false)
	must(t, b.daemon.parts.reconciler.Reconcile(ctx))
	b.wantSessions("a")
	b.storeCHAP(open, true)
	must(t, b.daemon.parts.reconciler.Reconcile(ctx))
	b.wantSessions()
}

// A node of 0.8 keeps the fields that it does not know, and so the consent to an earlier, forced change.
func TestForceDoesNotApplyToALaterSecret(t *testing.T) {
	b, ctx := newAttachNode(t), t.Context()
	const open = iqn + "-open"
	must(t, errorOf(b.client.CreateTargetFor(ctx, open, api.AllInitiators)))
	b.logInAll(open, "a")
	end, err := b.daemon.parts.changes.Acquire(ctx) // the node must see only the second secret
	must(t, err)
	b.storeCHAP(open, true)
	_, err = b.daemon.db.UpdateTarget(ctx, open, func(r *records.Target) error {
		r.CHAP.Sealed = b.daemon.db.Seal("another-secret", "chap "+open+" u")
		return nil
	})
	end()
	must(t, err)
	must(t, b.daemon.parts.targets.ShutOutDetached(ctx))
	must(t, b.daemon.parts.reconciler.Reconcile(ctx))
	b.wantSessions("a")
}

func TestReturningNodeEnforcesANewSecret(t *testing.T) {
	b, ctx := newAttachNode(t), t.Context()
	const open = iqn + "-open"
	must(t, errorOf(b.client.CreateTargetFor(ctx, open, api.AllInitiators)))
	b.logInAll(open, "a")
	end, err := b.daemon.parts.changes.Acquire(ctx) // the reconciler cannot run
	must(t, err)
	defer end()
	b.storeCHAP(open, false)
	must(t, b.daemon.parts.targets.ShutOutDetached(ctx))
	b.wantSessions("a")
	b.storeCHAP(open, true)
	must(t, b.daemon.parts.targets.ShutOutDetached(ctx))
	b.wantSessions()
}

// A member that cannot read the networks' roles does not know which networks are closed.
func TestNoLoginBeforeTheNetworksAreKnown(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	b, ctx := newTestNode(t).inCluster(), t.Context()
	must(t, errorOf(b.start().InitCluster(ctx)))
	b.exportImage(b.disk())
	storeSettings := func(text string) {
		eventually.True(t, "the settings are stored", func() bool { // the node stores new networks too
			n, err := b.daemon.db.Networks(ctx)
			return err == nil && b.daemon.db.StoreNetworks(ctx, n.Revision, []byte(text)) == nil
		})
	}
	storeSettings(`"unreadable"`)
	b.stop()
	b.start()
	canRead := func() bool { return qemuIO(t, b.portal(), "", "read 0 4k") == nil }
	if canRead() {
		t.Error("a host reads the disk")
	}
	storeSettings(`[]`)
	eventually.True(t, "the host reads the disk", canRead)
}
