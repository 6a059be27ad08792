package elections

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/internal/eventually"
)

// testNode takes part in elections, and opens each term that it wins at once.
type testNode struct {
	db      *Client
	session *Session
	c       *Coordinators

	mu    sync.Mutex // guards what follows
	terms map[string]*Term
	log   []string
}

// startTestNode runs a node with paths to the volumes until the test ends.
func startTestNode(t *testing.T, db *Client, volumes ...string) *testNode {
	t.Helper()
	s, _ := startSession(t, db, safeTTL)
	for _, v := range volumes {
		s.SetPath(v, true)
	}
	k := &testNode{db: db, session: s, c: db.Coordinators(s), terms: map[string]*Term{}}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	var wg sync.WaitGroup
	go func() {
		ended <- k.c.Run(ctx, Callbacks{
			Won:     func(term *Term) { wg.Go(func() { k.serve(ctx, term) }) },
			Leave:   func(term *Term, next, reason string) { wg.Go(func() { k.leave(ctx, term, next, reason) }) },
			Over:    func(term *Term, reason string) { k.over(term, reason) },
			Changed: func(*View) {},
		})
	}()
	t.Cleanup(func() {
		cancel()
		<-ended
		wg.Wait()
	})
	return k
}

func (k *testNode) logf(format string, args ...any) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.log = append(k.log, fmt.Sprintf(format, args...))
}

func (k *testNode) serve(ctx context.Context, term *Term) {
	k.logf("won %s %d previous %+v", term.Volume, term.Epoch, term.Previous)
	for _, step := range []func(context.Context) error{term.Fenced, term.Mounted, term.Open} {
		if err := step(ctx); err != nil {
			k.logf("%v", err)
			return
		}
	}
	k.mu.Lock()
	k.terms[term.Volume] = term
	k.mu.Unlock()
}

func (k *testNode) leave(ctx context.Context, term *Term, next, reason string) {
	k.logf("leave %s %d to %s %s", term.Volume, term.Epoch, next, reason)
	if err := errors.Join(term.Closing(ctx), term.Release(ctx, next)); err != nil {
		k.logf("%v", err)
	}
}

func (k *testNode) over(term *Term, reason string) {
	k.logf("over %s %d %s", term.Volume, term.Epoch, reason)
}

func (k *testNode) logged(line string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Contains(k.log, line)
}

func addVolumes(t *testing.T, db *Client, n int) []string {
	t.Helper()
	ids := make([]string, n)
	for i := range ids {
		v, err := records.NewCatalog(db.kv).AddVolume(t.Context(), records.Volume{Name: fmt.Sprintf("V%d", i), WWID: fmt.Sprintf("w%d", i)})
		must(t, err)
		ids[i] = v.ID
	}
	return ids
}

func await(t *testing.T, c *Coordinators, volume string, after uint64) Assignment {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), etcdtest.WaitLimit)
	defer cancel()
	assigned, err := c.Await(ctx, volume, after)
	must(t, err)
	return assigned
}

// TestTerm walks through a term by hand, with every refusal on the way.
func TestTerm(t *testing.T) {
	t.Parallel()
	db, ctx := startDatabase(t), t.Context()
	volume := addVolumes(t, db, 1)[0]
	s1, _ := startSession(t, db, safeTTL)
	db2 := asNode(db, "n2")
	s2, _ := startSession(t, db2, safeTTL)
	c1, c2 := db.Coordinators(s1), db2.Coordinators(s2)

	_, err := c1.Campaign(ctx, "none")
	wantErr(t, err, store.ErrNotFound)
	one, err := c1.Campaign(ctx, volume)
	must(t, err)
	same, err := c1.Campaign(ctx, volume) // as after a reply that was lost
	if err != nil || same.Epoch != 1 || one.Epoch != 1 || same.key != one.key || one.Previous != nil {
		t.Fatalf("%+v, %+v, %v", one, same, err)
	}
	_, err = c2.Campaign(ctx, volume)
	wantErr(t, err, store.ErrInUse)
	wantErr(t, one.Mounted(ctx), ErrTermState)
	for _, step := range []func(context.Context) error{one.Fenced, one.Fenced, one.Mounted, one.Open, one.Open} {
		must(t, step(ctx))
	}
	wantErr(t, one.Release(ctx, ""), ErrTermState)
	_, err = c1.Campaign(ctx, volume)
	wantErr(t, err, store.ErrInUse)
	must(t, one.Closing(ctx))
	must(t, one.Release(ctx, "n2"))
	must(t, one.Release(ctx, "n2"))
	wantErr(t, one.Closing(ctx), nil)
	for _, step := range []func(context.Context) error{one.Fenced, one.Mounted, one.Open} {
		wantErr(t, step(ctx), ErrTermOver)
	}

	two, err := c2.Campaign(ctx, volume)
	if err != nil || two.Epoch != 2 || two.Previous != nil {
		t.Fatalf("%+v, %v", two, err)
	}
	wantErr(t, one.Release(ctx, ""), nil)
	must(t, two.Fenced(ctx))
	must(t, c1.Evict(ctx, volume, one.key, "not this one"))
	must(t, two.Mounted(ctx))
	must(t, c1.Evict(ctx, volume, two.key, "test"))
	wantErr(t, two.Open(ctx), ErrTermOver)
	three, err := c1.Campaign(ctx, volume)
	if err != nil || three.Epoch != 3 || three.Previous == nil || three.Previous.Node != "n2" || three.Previous.Epoch != 2 || three.Previous.TTL != safeTTL {
		t.Fatalf("%+v, %v", three, err)
	}
	must(t, three.Release(ctx, "")) // it did not fence: the next one has to
	four, err := c1.Campaign(ctx, volume)
	if err != nil || four.Epoch != 4 || four.Previous == nil || four.Previous.Node != "n2" {
		t.Fatalf("%+v, %v", four, err)
	}
	must(t, four.Fenced(ctx))
	must(t, four.Abandon(ctx, "test"))
	must(t, four.Abandon(ctx, "test"))
	five, err := c2.Campaign(ctx, volume)
	if err != nil || five.Previous == nil || five.Previous.Node != "n1" {
		t.Fatalf("%+v, %v", five, err)
	}
	_, err = c1.Suspect(ctx, "n2", s2.Incarnation(), "test")
	must(t, err)
	wantErr(t, five.Fenced(ctx), ErrTermOver)
	volumes, err := records.NewCatalog(db.kv).Volumes(ctx)
	must(t, err)
	if volumes[0].Epoch != 5 {
		t.Errorf("the volume's record says epoch %d", volumes[0].Epoch)
	}
	must(t, records.NewCatalog(db.kv).RemoveVolume(ctx, volume))
	v, err := c1.View(ctx)
	must(t, err)
	if len(v.Assignments) > 0 {
		t.Errorf("seats of no volume: %+v", v.Assignments)
	}
}

// A node whose session was ended wins nothing, even before it notices.
func TestNoWinWithoutSession(t *testing.T) {
	t.Parallel()
	db, ctx := startDatabase(t), t.Context()
	volume := addVolumes(t, db, 1)[0]
	s1, _ := startSession(t, db, safeTTL)
	l := s1.current()
	must(t, db.revoke(ctx, l.lease))
	term := &Term{Volume: volume, Incarnation: l.incarnation, db: db, inc: l, wake: func() {}}
	wantErr(t, db.kv.Retry(ctx, term.campaign), ErrSessionLost)
}

// TestRunBalances puts three nodes with six volumes through a move, a drain, a lost path and a
// death.
func TestRunBalances(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	volumes := addVolumes(t, db, 6)
	all := map[string]*testNode{}
	for _, n := range []string{"n1", "n2", "n3"} {
		all[n] = startTestNode(t, asNode(db, n), volumes...)
	}
	c := all["n1"].c
	count := func() map[string]int {
		out := map[string]int{}
		for _, v := range volumes {
			out[await(t, c, v, 0).Coordinator.Node]++
		}
		return out
	}
	for _, v := range volumes {
		await(t, c, v, 0)
	}
	eventually.True(t, "all paths are published", func() bool {
		view, err := c.View(t.Context())
		must(t, err)
		for name := range all {
			if len(view.Nodes[name].Paths) != len(volumes) {
				return false
			}
		}
		return true
	})
	t.Logf("dealt out: %v", count()) // the first node there may have taken all of them

	t.Run("move", func(t *testing.T) {
		v, from := volumes[0], await(t, c, volumes[0], 0)
		to := "n1"
		if from.Coordinator.Node == "n1" {
			to = "n2"
		}
		started := time.Now()
		after, err := c.Move(t.Context(), v, to)
		must(t, err)
		assigned := await(t, c, v, after)
		t.Logf("moved in %v", time.Since(started))
		if assigned.Coordinator.Node != to || after != from.Epoch {
			t.Errorf("it went to %+v after %d", assigned.Coordinator, after)
		}
		if !all[to].logged(fmt.Sprintf("won %s %d previous <nil>", v, assigned.Epoch)) {
			t.Errorf("it was not clean: %q", all[to].log)
		}
		again, err := c.Move(t.Context(), v, to)
		if err != nil || await(t, c, v, again).Epoch != assigned.Epoch {
			t.Errorf("moving it where it is: %v", err)
		}
		_, err = c.Move(t.Context(), v, "n9")
		wantErr(t, err, ErrNotEligible)
		_, err = c.Move(t.Context(), "none", "n1")
		wantErr(t, err, store.ErrNotFound)
	})
	t.Run("drain", func(t *testing.T) {
		must(t, c.Drain(t.Context(), "n2", func(*View) error { return nil }))
		eventually.True(t, "n2 has none", func() bool { return count()["n2"] == 0 })
		_, err := c.Move(t.Context(), volumes[0], "n2")
		wantErr(t, err, ErrNotEligible)
		must(t, c.Resume(t.Context(), "n2"))
		_, err = c.Move(t.Context(), volumes[0], "n2")
		must(t, err)
		eventually.True(t, "n2 has one again", func() bool { return count()["n2"] == 1 })
	})
	t.Run("two drains at once", func(t *testing.T) {
		errTaken := errors.New("another node is drained")
		onlyOne := func(v *View) error {
			if len(v.Drains) > 0 {
				return errTaken
			}
			return nil
		}
		err := c.Drain(t.Context(), "n1", func(v *View) error {
			if len(v.Drains) == 0 {
				must(t, c.Drain(t.Context(), "absent", onlyOne)) // between the check and the commit
			}
			return onlyOne(v)
		})
		wantErr(t, err, errTaken)
		must(t, c.Resume(t.Context(), "absent"))
	})
	t.Run("path lost", func(t *testing.T) {
		assigned := await(t, c, volumes[0], 0)
		all["n2"].session.SetPath(volumes[0], false)
		if next := await(t, c, volumes[0], assigned.Epoch); next.Coordinator.Node == "n2" {
			t.Error("it stays without a path")
		}
	})
	t.Run("suspect", func(t *testing.T) {
		v := volumes[1]
		assigned := await(t, c, v, 0)
		by := all["n1"]
		if assigned.Coordinator.Node == "n1" {
			by = all["n3"]
		}
		_, err := by.c.Suspect(t.Context(), assigned.Coordinator.Node, assigned.Coordinator.Incarnation, "test")
		must(t, err)
		next := await(t, c, v, assigned.Epoch)
		if next.heldBy(assigned.Coordinator.Node, assigned.Coordinator.Incarnation) {
			t.Errorf("the suspect is back: %+v", next.Coordinator)
		}
		if old := fmt.Sprintf("won %s %d previous %+v", v, next.Epoch, &MountOwner{assigned.Coordinator.Node, assigned.Coordinator.Incarnation, assigned.Epoch, safeTTL}); !all[next.Coordinator.Node].logged(old) {
			t.Errorf("not %q, but %q", old, all[next.Coordinator.Node].log)
		}
		// The suspect may see the vacant seat before it sees the end of its session.
		suspect, over := all[assigned.Coordinator.Node], fmt.Sprintf("over %s %d ", v, assigned.Epoch)
		eventually.NoError(t, "it is told", func() error {
			if suspect.logged(over+ErrSessionLost.Error()) || suspect.logged(over+"its coordinator role was revoked") {
				return nil
			}
			suspect.mu.Lock()
			defer suspect.mu.Unlock()
			return fmt.Errorf("its log is %q", suspect.log)
		})
		eventually.True(t, "its session is lost", func() bool {
			return suspect.session.Incarnation() != assigned.Coordinator.Incarnation
		})
	})
}

func TestLostSessionIsWhyATermIsOver(t *testing.T) {
	term := &Term{inc: &incarnationState{lost: make(chan struct{})}, key: 1}
	close(term.inc.lost)
	for _, seat := range []int64{term.key, 0} {
		reason, over := term.overIn(&View{Revision: 2}, &Assignment{Term: seat})
		if !over || reason != ErrSessionLost.Error() {
			t.Errorf("seat %d: over is %v, for %q", seat, over, reason)
		}
	}
}

// A watch delivers the latest state even if earlier revisions were compacted.
func TestWatchSurvivesCompaction(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	volume := addVolumes(t, db, 1)[0]
	s, _ := startSession(t, db, safeTTL)
	c := db.Coordinators(s)
	p, err := c.read(t.Context())
	must(t, err)
	for range 5 {
		term, err := c.Campaign(t.Context(), volume)
		must(t, err)
		must(t, term.Release(t.Context(), ""))
	}
	last, err := c.Campaign(t.Context(), volume)
	must(t, err)
	_, err = db.kv.Etcd.Compact(t.Context(), last.key)
	must(t, err)
	called := false
	must(t, c.follow(t.Context(), p, func(*View) error { called = true; return nil }))
	if called {
		t.Error("a compacted watch gave a state")
	}
	ctx, cancel := context.WithTimeout(t.Context(), etcdtest.WaitLimit)
	defer cancel()
	done := errors.New("done")
	wantErr(t, c.watch(ctx, func(v *View) error {
		if v.Assignments[volume].Epoch == 6 {
			return done
		}
		return nil
	}), done)
}
