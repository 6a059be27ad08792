package daemon

import (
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
