package elections

import (
	"testing"

	"lunar/internal/eventually"
)

// newObserver returns the elections of another node, n2.
func newObserver(t *testing.T, db *Client) *Coordinators {
	t.Helper()
	session, _ := startSession(t, asNode(db, "n2"), safeTTL)
	return asNode(db, "n2").Coordinators(session)
}

func standingOf(t *testing.T, c *Coordinators, incarnation uint64, volume string) Standing {
	t.Helper()
	standing, err := c.Standing(t.Context(), "n1", incarnation, volume)
	must(t, err)
	return standing
}

// A session retires only what it can vouch for: its own incarnations, and earlier ones if its options say so.
func TestRetirement(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	observer := newObserver(t, db)
	want := func(retired ...bool) {
		t.Helper()
		for i, is := range retired {
			if got := standingOf(t, observer, uint64(i+1), "v").Retired; got != is {
				t.Fatalf("incarnation %d: retired is %v", i+1, got)
			}
		}
	}
	crashed, _ := startSession(t, db, safeTTL)
	crashed.Close()
	s, _ := startSession(t, db, safeTTL)
	s.Renew("test")
	eventually.True(t, "the third incarnation", func() bool { return s.Incarnation() == 3 })
	if !standingOf(t, observer, 2, "v").Returned || standingOf(t, observer, 3, "v").Returned {
		t.Error("only the second incarnation has a successor")
	}
	s.RetireBefore(4) // not the current one
	want(false, false, false)
	s.RetireBefore(3)
	eventually.True(t, "the proof", func() bool { return standingOf(t, observer, 2, "v").Retired })
	want(false, true, false)
	s.Renew("test")
	eventually.True(t, "the fourth incarnation", func() bool { return s.Incarnation() == 4 })
	want(false, true, false, false)
	s.Close()
	restarted, err := db.StartSession(t.Context(), SessionOptions{TTL: safeTTL, Log: discardLog, EarlierRetired: true})
	must(t, err)
	restarted.Close()
	want(true, true, true, true, false)
}

// A proof holds for one incarnation, and for one volume unless it says otherwise.
func TestRecordedFencing(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	observer := newObserver(t, db)
	want := func(incarnation uint64, volume, proof string, urgent bool) {
		t.Helper()
		if s := standingOf(t, observer, incarnation, volume); s.Recorded != proof || s.Urgent != urgent {
			t.Errorf("incarnation %d, volume %s: %+v", incarnation, volume, s)
		}
	}
	record := func(f Fencing) {
		t.Helper()
		f.Node = "n1"
		must(t, db.RecordFencing(t.Context(), f))
	}
	record(Fencing{Incarnation: 5, Urgent: true})
	want(5, "a", "", true)
	record(Fencing{Incarnation: 5, Volume: "a", Proof: "agent"})
	record(Fencing{Incarnation: 4, Volume: "b", Proof: "late"})
	want(5, "a", "agent", true)
	want(5, "b", "", true)
	want(6, "a", "", false)
	record(Fencing{Incarnation: 6, Proof: "guard"})
	want(6, "b", "guard", false)
	want(5, "b", "", false)
}

// A node counts as missing after an outage only until it renews a session.
func TestMissingAfterOutage(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	before, _ := startSession(t, db, safeTTL)
	before.Close()
	observer := newObserver(t, db)
	want := func(short, long bool) {
		t.Helper()
		missing := standingOf(t, observer, 1, "v").Missing
		if (missing[ShortOutage] != Never) != short || (missing[LongOutage] != Never) != long {
			t.Errorf("missing since %v", missing)
		}
	}
	want(false, true)
	after, _ := startSession(t, db, safeTTL)
	after.Close()
	want(false, false)
	observer.session.EndShortOutage(t.Context())
	want(true, false)
}

// A node that restarts while another one dies must not wait for the dead one, if a third node was up all the time.
func TestRestartBesideAQuorumIsNoOutage(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	third, _ := startSession(t, asNode(db, "n3"), safeTTL)
	dead, _ := startSession(t, db, safeTTL)
	dead.Close()
	observer := newObserver(t, db)
	missing := func() bool { return standingOf(t, observer, 1, "v").Missing[LongOutage] != Never }
	if !missing() {
		t.Error("a session that may be left from before a power cut counts as a quorum")
	}
	end := observer.session.outages[LongOutage]
	end.at -= int64(staleSessionTTLs * safeTTL)
	observer.session.setOutage(LongOutage, end)
	if missing() {
		t.Error("the third node's session does not count")
	}
	third.Close()
	startSession(t, asNode(db, "n3"), safeTTL)
	if !missing() {
		t.Error("a session that began after the outage counts")
	}
}
