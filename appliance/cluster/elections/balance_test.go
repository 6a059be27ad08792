package elections

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/internal/eventually"
)

// placement returns a view of nodes a, b and c in which node owners[i] coordinates volume i.
func placement(owners string) *View {
	p, paths := newElectionState(), map[string]bool{}
	for i, owner := range owners {
		paths[fmt.Sprint(i)] = true
		p.terms[fmt.Sprint(i)] = termRecord{Coordinator{Node: string(owner), State: StateOpen}, 1}
	}
	for _, node := range []string{"a", "b", "c"} {
		p.sessions[node] = Presence{Node: node, Session: 1, Paths: paths}
	}
	return p.view()
}

func TestBalancer(t *testing.T) {
	const delay = 10
	b := &volumeBalancer{node: "c", delay: delay}
	now := time.Duration(0)
	takes := func(why string, v *View, want string) {
		t.Helper()
		now += delay
		if s, _ := b.next(v, now); s.Volume != want {
			t.Fatalf("%s: takes %q, want %q", why, s.Volume, want)
		}
	}
	with := func(change func(*Presence)) *View {
		v := placement("aa")
		c := v.Nodes["c"]
		change(&c)
		v.Nodes["c"] = c
		return v
	}
	takes("just back", placement("aabbb"), "")
	takes("from the busiest", placement("aabbb"), "2")
	takes("even", placement("aacbb"), "")
	takes("uneven without a return", placement("aaaaa"), "")
	for why, away := range map[string]func(*Presence){
		"drain":   func(p *Presence) { p.Draining = true },
		"restart": func(p *Presence) { p.Session = 0 },
		"path":    func(p *Presence) { p.Paths = map[string]bool{"0": false} },
	} {
		takes(why, with(away), "")
		takes(why+" just over", placement("aa"), "")
		takes(why+" over", placement("aa"), "0")
	}
	v := placement("aa")
	manual := v.Assignments["0"]
	manual.UserMoves++
	v.Assignments["0"], v.Holds["1"] = manual, map[string]VolumeHold{"Backup": {}}
	takes("one moved by hand, one held", v, "")
	clear(v.Holds)
	takes("the hold is over", v, "1")
}

// Two nodes that return together each end up with their share of the volumes.
func TestTwoNodesReturnAtOnce(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	volumes := addVolumes(t, db, 6)
	first := startTestNode(t, asNode(db, "n1"), volumes...)
	for _, v := range volumes {
		await(t, first.c, v, 0)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	var view atomic.Pointer[View]
	view.Store(&View{})
	all.Go(func() { _ = first.c.Watch(ctx, view.Store) })
	for _, name := range []string{"n2", "n3"} {
		k := startTestNode(t, asNode(db, name), volumes...)
		eventually.True(t, "the node's paths", func() bool { return len(view.Load().Nodes[name].Paths) == len(volumes) })
		all.Go(func() { k.c.Balance(ctx, time.Millisecond, view.Load, func(Assignment, string) {}) })
	}
	eventually.True(t, "an even balance", func() bool {
		n := view.Load().Nodes
		return n["n1"].Coordinates == 2 && n["n2"].Coordinates == 2 && n["n3"].Coordinates == 2
	})
}

// A move to an absent node fails and leaves no order behind.
func TestMoveToANodeThatHasGone(t *testing.T) {
	t.Parallel()
	db := startDatabase(t)
	volume := addVolumes(t, db, 1)[0]
	c := startTestNode(t, db, volume).c
	await(t, c, volume, 0)
	after, err := db.orderMove(t.Context(), volume, "gone")
	must(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err = c.AwaitMove(ctx, volume, "gone", after)
	wantErr(t, err, ErrNotEligible)
	if s := await(t, c, volume, 0); s.Order != nil {
		t.Errorf("the order stays: %+v", s.Order)
	}
}
