package elections

import (
	"context"
	"testing"
	"time"

	"lunar/appliance/cluster/etcdtest"
)

func TestWaitForReturningNodes(t *testing.T) {
	const ownSession, viewRevision = 10, 20
	for _, c := range []struct {
		name                  string
		renewal               int64
		age                   time.Duration
		present, left, silent bool
		expired, unread       bool
		assigned              Assignment
		want                  bool
	}{
		{name: "missing since the outage", renewal: ownSession - 1, want: true},
		{name: "back, but not in the view yet", renewal: viewRevision + 1, want: true},
		{name: "back", renewal: ownSession - 1, present: true},
		{name: "shown with its old session", renewal: ownSession - 1, present: true, expired: true, want: true},
		{name: "not known yet", silent: true, unread: true, want: true},
		{name: "missing during a handover", renewal: ownSession - 1, assigned: Assignment{Succession: Succession{Next: "n1"}}},
		{name: "missing after an election", renewal: ownSession - 1, assigned: Assignment{Term: ownSession + 1}},
		{name: "without heartbeats", renewal: ownSession - 1, silent: true},
		{name: "stopped in order", renewal: ownSession - 1, left: true},
		{name: "failed after the outage", renewal: ownSession + 1},
		{name: "missing for too long", renewal: ownSession - 1, age: returnWait},
	} {
		r := electionLoop{c: &Coordinators{db: clientOf("n1", nil), seen: newRenewalTracker()}}
		r.callbacks.Hears = func(string) bool { return !c.silent }
		seenAt := int64(time.Hour)
		if !c.unread {
			r.c.seen.record("n1", renewalRecord{Incarnation: 1}, ownSession, seenAt)
		}
		if c.expired {
			seenAt = 0
		}
		r.c.seen.record("n2", renewalRecord{Incarnation: 1, Left: c.left}, c.renewal, seenAt)
		v := &View{Revision: viewRevision, Nodes: map[string]Presence{"n1": {}}}
		v.Assignments = map[string]Assignment{"v": c.assigned}
		if c.present {
			v.Nodes["n2"] = Presence{}
		}
		own := &incarnationState{revision: ownSession, began: time.Hour}
		if got := r.awaitsReturn(v, own, own.began+c.age); got != c.want {
			t.Errorf("a node that is %s: the campaigns wait: %v", c.name, got)
		}
	}
}

// A node that is heard but never returns delays the first campaign, and does not prevent it.
func TestCampaignAfterReturnWait(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	volume := addVolumes(t, db, 1)[0]
	lost, _ := startSession(t, asNode(db, "n2"), safeTTL)
	lost.Close()
	began := time.Now()
	s, _ := startSession(t, db, safeTTL)
	s.SetPath(volume, true)
	ctx, cancel := context.WithTimeout(t.Context(), etcdtest.WaitLimit)
	defer cancel()
	wantErr(t, db.Coordinators(s).Run(ctx, Callbacks{
		Won: func(*Term) { cancel() }, Changed: func(*View) {}, Hears: func(string) bool { return true },
	}), context.Canceled)
	if took := time.Since(began); took < returnWait {
		t.Errorf("the node has won after %v", took)
	}
}
