package elections

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"lunar/appliance/cluster/store"
)

// A reset waits for each node's acknowledgement, and for the deadline of a node whose session has ended.
func TestResetWaitsForNodes(t *testing.T) {
	t.Parallel()
	const naa, revision = "60", 9
	ctx, db := t.Context(), startDatabase(t)
	own, _ := startSession(t, asNode(db, "n2"), MaxTTL)
	c := asNode(db, "n2").Coordinators(own)
	reset := Abort{NAA: naa, Revision: revision, Reset: true, Nodes: []string{"n1"}}
	expect := func(when string, grace time.Duration, want string) {
		t.Helper()
		a := reset
		a.Grace = grace
		err := c.checkAbort(ctx, a)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", when, err, want)
		}
	}
	expect("n1 has never started", time.Hour, "")
	other, _ := startSession(t, db, MaxTTL)
	other.closeLimit = MaxTTL
	expect("n1 does not serve the unit", 0, "")
	acknowledge(t, other, Acknowledgement{naa, revision - 1, revision - 1})
	expect("n1 is behind", 0, "n1 has not acknowledged")
	acknowledge(t, other, Acknowledgement{naa, revision, revision - 1})
	expect("n1 still has an aborted write", 0, "n1 has not acknowledged")
	must(t, c.checkAbort(ctx, Abort{NAA: naa, Revision: revision, Nodes: reset.Nodes}))
	must(t, own.AwaitReservations(ctx, naa, revision))
	_, err := db.kv.Etcd.Delete(ctx, db.settledKey(naa))
	must(t, err)
	expect("n1 is of a release without the settled revision", 0, "")
	acknowledge(t, other, Acknowledgement{naa, revision, revision})
	acknowledge(t, own, Acknowledgement{naa, revision - 1, revision - 1})
	expect("this node is behind", 0, "n2 has not acknowledged")
	acknowledge(t, own, Acknowledgement{naa, revision, revision})
	must(t, c.AwaitAbort(ctx, reset))

	other.Close()
	expect("n1's session has ended early", 0, "may still write")
	expect("n1's deadline has passed", -2*MaxTTL, "")
	limited, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
	defer cancel()
	if err := c.AwaitAbort(limited, reset); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the wait for n1 ends with %v", err)
	}

	other, _ = startSession(t, db, MaxTTL)
	other.closeLimit = MaxTTL
	expect("n1 is back, and has not loaded the record", 0, "may still write")
	other.Leave()
	expect("n1 has left in order", time.Hour, "")

	// A full database renews a session by deleting its record.
	const elapsed = 50 * time.Millisecond
	dieWithoutRecord := func(seen bool) {
		other, _ = startSession(t, db, safeTTL)
		other.closeLimit = MaxTTL
		other.Close()
		if seen {
			_, err := c.readRenewals(ctx)
			must(t, err)
		}
		_, err := db.kv.Etcd.Delete(ctx, store.RenewalKeys+"n1")
		must(t, err)
		c.seen.forget("n1")
	}
	dieWithoutRecord(false)
	c.noteEndedWithoutRecord(ctx)
	time.Sleep(elapsed)
	expect("the longest lease has passed since n1 was found dead", elapsed-MaxTTL, "")
	expect("n1's lease is unknown", -safeTTL, "may still write")
	dieWithoutRecord(true)
	expect("n1 has died again", 0, "may still write")
	time.Sleep(elapsed)
	expect("n1's own lease has passed", elapsed-safeTTL, "")
}

// A withdrawal that commits after its timeout leaves a later acknowledgement in place.
func TestLateWithdrawalKeepsTheNextAcknowledgement(t *testing.T) {
	t.Parallel()
	const naa = "60"
	ctx, db := t.Context(), startDatabase(t)
	s, _ := startSession(t, db, MaxTTL)
	expectKeys := func(want int64) (storedAt int64) {
		t.Helper()
		for _, key := range []string{db.settledKey(naa), db.servingKey(naa)} {
			found, err := db.kv.Etcd.Get(ctx, key)
			must(t, err)
			if found.Count != want {
				t.Fatalf("%s exists %d times, want %d", key, found.Count, want)
			}
			if want > 0 {
				storedAt = found.Kvs[0].ModRevision
			}
		}
		return storedAt
	}
	acknowledge(t, s, Acknowledgement{naa, 1, 1})
	first := expectKeys(1)
	acknowledge(t, s, Acknowledgement{naa, 1, 1})
	if err := s.withdrawAcknowledgement(ctx, naa, first); !errors.Is(err, store.ErrConflict) {
		t.Errorf("the late withdrawal ends with %v", err)
	}
	expectKeys(1)
	for range 2 {
		must(t, s.LeaveReservations(ctx, naa))
		expectKeys(0)
	}
}
