package daemon

import (
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

func TestUnplannedFailoverNeedsChoiceOfIdentities(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	ctx, original := t.Context(), near.onlyLUN()
	near.createReplica(pausedReplica())
	near.runReplica()
	failOver := func(at *testNode, order api.FailoverReplica) error {
		return errorOf(at.client.FailoverReplica(ctx, "vm", order))
	}
	wantChoice := func(at *testNode, role api.ReplicaRole) {
		t.Helper()
		err := failOver(at, api.FailoverReplica{Unplanned: true})
		apitest.WantRefusal(t, err, api.Refused, "has not confirmed", "--new-identity", "--keep-identity")
		if r := at.replicaRecord(); r.Role != string(role) {
			t.Fatalf("the refused failover has made the site %s", r.Role)
		}
	}
	wantChoice(far, api.ReplicaStandby)
	both := api.FailoverReplica{Unplanned: true, NewIdentity: true, KeepIdentity: true}
	apitest.WantRefusal(t, failOver(far, both), api.Invalid, "cannot both")

	must(t, failOver(far, api.FailoverReplica{Unplanned: true, NewIdentity: true}))
	renewed := far.onlyLUN()
	if renewed.NAA == original.NAA {
		t.Fatal("the disk has kept its identity")
	}
	near.awaitReplica("stale", func(r *api.Replica) bool { return r.Role == api.ReplicaStale })
	wantChoice(near, api.ReplicaStale)

	// A site that has released its images confirms that, and the new identity survives the failback.
	must(t, errorOf(near.client.ReleaseReplica(ctx, "vm", api.ReleaseReplica{})))
	near.pauseReplica(false)
	far.runReplica()
	must(t, errorOf(far.client.ReleaseReplica(ctx, "vm", api.ReleaseReplica{})))
	must(t, failOver(near, api.FailoverReplica{Unplanned: true}))
	if back := near.onlyLUN(); back.NAA != renewed.NAA || back.Number != original.Number {
		t.Errorf("after the failback: %+v, want the number of %+v and the identity of %+v", back, original, renewed)
	}
}

func TestFailoverKeepsRetiredNumbers(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	ctx, original := t.Context(), near.onlyLUN()
	mapNew := func(at *testNode, order api.Map) api.LUN {
		t.Helper()
		must(t, errorOf(at.client.CreateImage(ctx, api.CreateImage{Image: order.Image, Size: 1 << 20})))
		l, err := at.client.Map(ctx, iqn, order)
		must(t, err)
		return l
	}
	failOver := func(to *testNode, disk api.LUN, number uint16, renumbered bool) {
		t.Helper()
		r, err := to.client.FailoverReplica(ctx, "vm", api.FailoverReplica{})
		must(t, err)
		warned := slices.ContainsFunc(r.Warnings, func(w string) bool { return strings.Contains(w, "is retired") })
		if l := to.onlyLUN(); l.NAA != disk.NAA || l.Number != number || warned != renumbered {
			t.Fatalf("%+v, want %s as LUN %d; warnings %q", l, disk.NAA, number, r.Warnings)
		}
	}

	// The standby has retired LUN 0, and the primary LUN 1.
	must(t, errorOf(far.client.CreateTargetFor(ctx, iqn, api.AllInitiators)))
	must(t, far.client.Unmap(ctx, iqn, mapNew(far, api.Map{Image: "Volume1/own.img"}).Number))
	must(t, near.client.Unmap(ctx, iqn, mapNew(near, api.Map{Image: "Volume1/own.img"}).Number))
	order := pausedReplica()
	order.Paused = false
	near.createReplica(order)
	near.runReplica()
	failOver(far, original, 2, true)
	failOver(near, original, 2, false)

	// A request to reuse a number also counts at the other site.
	must(t, near.client.Unmap(ctx, iqn, 2))
	next := mapNew(near, api.Map{Image: "Volume1/vm/next.img", LUN: new(uint16(2)), Reuse: true})
	failOver(far, next, 2, false)

	// LUN 0 is the disk's previous number at the primary, but the standby's hosts have had another disk there.
	failOver(near, next, 2, false)
	must(t, near.client.Unmap(ctx, iqn, 2))
	must(t, errorOf(near.client.Map(ctx, iqn, api.Map{Image: original.Image, LUN: new(uint16(0))})))
	failOver(far, original, 3, true)
}
