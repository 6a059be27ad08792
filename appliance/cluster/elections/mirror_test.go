package elections

import (
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

func twoCopies(current ...string) records.Mirror {
	return records.Mirror{Copies: []records.MirrorCopy{{Node: "n1"}, {Node: "n2"}}, Current: current}
}

func TestOnlyACurrentCopyWinsOrChangesTheRecord(t *testing.T) {
	t.Parallel()
	db, ctx := startDatabase(t), t.Context()
	catalog := records.NewCatalog(db.kv)
	v, err := catalog.AddMirroredVolume(ctx, records.Volume{Name: "V", WWID: "w"}, twoCopies("n1", "n2"))
	must(t, err)
	s1, _ := startSession(t, db, safeTTL)
	db2 := asNode(db, "n2")
	s2, _ := startSession(t, db2, safeTTL)
	c1, c2 := db.Coordinators(s1), db2.Coordinators(s2)

	term, err := c1.Campaign(ctx, v.ID)
	must(t, err)
	both, err := catalog.Mirror(ctx, v.ID)
	must(t, err)
	wantErr(t, catalog.ReplaceMirror(ctx, v.ID, both, 0), store.ErrConflict)
	must(t, catalog.ReplaceMirror(ctx, v.ID, both.WithCurrent(time.Now(), "n1"), term.Key()))
	wantErr(t, catalog.ReplaceMirror(ctx, v.ID, both, term.Key()), store.ErrConflict) // a late addition
	_, err = catalog.MirrorInTerm(ctx, v.ID, 0)
	wantErr(t, err, store.ErrConflict)
	inTerm, err := catalog.MirrorInTerm(ctx, v.ID, term.Key())
	must(t, err)
	must(t, catalog.ReplaceMirror(ctx, v.ID, inTerm, term.Key()))
	must(t, term.Release(ctx, "n2"))
	_, err = catalog.MirrorInTerm(ctx, v.ID, term.Key())
	wantErr(t, err, store.ErrConflict)
	_, err = catalog.MirrorInTerm(ctx, "other", 0)
	wantErr(t, err, store.ErrNotFound)
	alone, err := catalog.Mirror(ctx, v.ID)
	must(t, err)
	if !alone.IsStale("n2") || alone.Copy("n2").StaleSince.IsZero() {
		t.Errorf("the record is %+v", alone)
	}
	wantErr(t, catalog.ReplaceMirror(ctx, v.ID, alone, term.Key()), store.ErrConflict) // the term is over
	_, err = c2.Campaign(ctx, v.ID)
	wantErr(t, err, store.ErrInUse)

	must(t, catalog.ForgetCurrentCopies(ctx))
	if unknown, err := catalog.Mirror(ctx, v.ID); err != nil || unknown.LinkNonce == alone.LinkNonce {
		t.Errorf("the link's secret is unchanged: %+v, %v", unknown, err)
	}
	_, err = c1.Campaign(ctx, v.ID)
	wantErr(t, err, store.ErrInUse)
	must(t, catalog.RemoveVolume(ctx, v.ID))
	_, err = catalog.Mirror(ctx, v.ID)
	wantErr(t, err, store.ErrNotFound)
}

func TestCandidatesOfAMirror(t *testing.T) {
	holder := func(promotable bool) Presence {
		return Presence{Paths: map[string]bool{"v": false}, Copies: map[string]CopyStatus{"v": {Promotable: promotable}}}
	}
	term := Assignment{Volume: "v", Coordinator: &Coordinator{Node: "n1"}}
	view := &View{
		Nodes:       map[string]Presence{"n1": holder(true), "n2": holder(true), "n3": {Paths: map[string]bool{"v": true}}},
		Assignments: map[string]Assignment{"v": term}, Mirrors: map[string]records.Mirror{"v": twoCopies("n1", "n2")},
	}
	expect := func(reason string, candidates ...string) {
		t.Helper()
		_, got, _ := view.mustHandOver("n1", term)
		if ranked := slices.Sorted(slices.Values(view.Rank("v"))); got != reason || !slices.Equal(ranked, candidates) {
			t.Errorf("the candidates are %q and the reason to leave is %q, want %q and %q", ranked, got, candidates, reason)
		}
	}
	expect("", "n1", "n2")
	must(t, view.checkMove("v", "n2"))
	view.Mirrors["v"] = twoCopies("n2")
	expect("", "n2") // n1 serves from the other copy, until it asks for a handover
	view.Nodes["n1"].Copies["v"] = CopyStatus{HandOver: true}
	expect(LeaveNoCopy, "n2")
	view.Nodes["n1"].Copies["v"] = CopyStatus{Promotable: true}
	view.Mirrors["v"] = twoCopies("n1")
	expect("", "n1")
	if err := view.checkMove("v", "n2"); err == nil || !strings.Contains(err.Error(), "no current copy") {
		t.Errorf("a move to a stale copy: %v", err)
	}
	view.Mirrors["v"] = twoCopies("n1", "n2")
	view.Nodes["n2"] = holder(false)
	expect("", "n1")
}
