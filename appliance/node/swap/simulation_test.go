package swap

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lunar/datapath/layout"
	"lunar/internal/clock"
	"lunar/internal/seeds"
)

// TestSimulation moves an image while hosts read, write, compare and write, and preempt each other, and while
// messages are lost or late, and nodes and coordinators die, are expelled or open the image. Each command must
// reach the one file that the database names at that instant, and find there what the commands before it made.
func TestSimulation(t *testing.T) {
	tally, all := map[string]int{}, seeds.List(t, 400)
	for _, seed := range all {
		var err error
		synctest.Test(t, func(t *testing.T) { err = simulate(t.Context(), seed, tally) })
		if err != nil {
			t.Fatalf("LUNAR_SEED=%d: %v", seed, err)
		}
	}
	t.Log(tally)
	for _, event := range []string{"commands", "resumed", "switched", "left", "settled", "killed", "expelled"} {
		if len(all) >= 400 && tally[event] == 0 {
			t.Errorf("no seed has had this: %s", event)
		}
	}
}

func simulate(ctx context.Context, seed uint64, tally map[string]int) error {
	ctx, end := context.WithCancel(ctx)
	w := &simWorld{
		ctx: ctx, seed: seed, began: time.Now(), faulty: []int{0, 6, 12, 12, 24, 24, 48, 96}[seed%8],
		draws: map[string]uint64{}, files: map[uint64]*simFile{sourceFile: {}}, place: sourceFile, reservation: -1,
		cutUntil: map[string]time.Time{}, tally: tally,
	}
	for i := range 3 {
		n := &simNode{w: w, number: i, name: fmt.Sprint("n", i+1)}
		if n.participant = NewParticipant(n.open, simArbiter{w, n.name}); i < 2 || seed%3 == 0 {
			n.unit = &simUnit{file: sourceFile}
		}
		w.nodes = append(w.nodes, n)
	}
	w.elect(w.nodes[0])
	for _, n := range w.nodes {
		w.running.Go(func() { n.runHost(ctx) })
	}
	limited, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	moved := w.until(limited, func() bool { return w.failure != nil || w.hasMoved() })
	_ = clock.Sleep(ctx, 40*time.Millisecond) // for some commands on the new file
	var err error
	w.locked(func() {
		w.require(moved, "the move does not end")
		w.require(w.faulty != 0 || w.longestHold < holdLimit, "a hold of %v without a fault", w.longestHold)
		err = w.failure
	})
	end()
	for range 2 { // a fault that was under way may have started a participant
		for _, n := range w.nodes {
			n.current().Close(context.WithoutCancel(ctx))
		}
		w.running.Wait()
	}
	return err
}

// hasMoved reports whether all nodes that serve the image do so from its new place. The caller holds mu.
func (w *simWorld) hasMoved() bool {
	return w.place != sourceFile && !slices.ContainsFunc(w.nodes, func(n *simNode) bool {
		return n.unit != nil && (n.unit.file != w.place || n.unit.held || n.unit.gone)
	})
}

// simAttempt is a mover's attempt. It implements Copier.
type simAttempt struct {
	*simTerm
	label   string
	number  uint64
	arrival uint64
}

// move makes one attempt as package mover does, and reports whether the image has moved.
func (t *simTerm) move(ctx context.Context) (moved bool) {
	w, a := t.w, &simAttempt{simTerm: t}
	var holders []string
	d := &simDeparture{term: t}
	w.delay(fmt.Sprint("term ", t.epoch), 20*time.Millisecond)
	w.locked(func() {
		if moved = t.dead; moved {
			return
		}
		w.revision++
		w.attempt++
		moved = w.place != sourceFile
		a.number, a.arrival, a.label = w.attempt, w.attempt+sourceFile, fmt.Sprint("attempt ", w.attempt)
		t.departed, t.watch, w.files[a.arrival] = t.departed || moved, d, &simFile{}
		for _, n := range w.nodes {
			if u := n.unit; u != nil && u.file == sourceFile && !u.gone && !u.expelled {
				holders = append(holders, n.name)
			}
		}
	})
	if moved {
		return true
	}
	l, err := Track(ctx, LeaderDeps{
		Move: Move{ID: "move"}, Node: t.node.name, Call: a.call, Source: d, Arbiter: simArbiter{w, a.label},
		Propose: a.propose,
	}, holders)
	if err != nil {
		return false
	}
	defer l.Close(ctx)
	if errors.Join(a.Copy(ctx, []layout.Range{{Len: simBlocks}}, true), l.CatchUp(ctx, a)) != nil {
		return false
	}
	_, err = l.Swap(ctx, a.arrival, a)
	w.locked(func() { w.require(err != nil || w.place == a.arrival, "a swap that is not made has succeeded") })
	return err == nil
}

func (a *simAttempt) isDead() (dead bool) {
	a.w.locked(func() { dead = a.dead })
	return dead
}

func (a *simAttempt) call(ctx context.Context, node string, o Order) (Report, error) {
	if a.isDead() || a.w.isCutOff(node) {
		return Report{}, errInjected
	}
	n := a.w.nodes[slices.IndexFunc(a.w.nodes, func(n *simNode) bool { return n.name == node })]
	return remotely(ctx, a.w, a.label+node+string(o.Step), func() (Report, error) { return n.receive(o) })
}

func (a *simAttempt) Copy(ctx context.Context, ranges []layout.Range, _ bool) error {
	w := a.w
	w.disturb(a.label + " copy")
	var read blockValues
	w.locked(func() { read = w.files[sourceFile].blocks })
	if len(ranges) > 0 {
		w.delay(a.label+" write", 12*time.Millisecond)
	}
	w.locked(func() {
		for _, r := range ranges {
			copy(w.files[a.arrival].blocks[r.Off:r.End()], read[r.Off:])
		}
	})
	return ctx.Err()
}

func (a *simAttempt) Flush() error {
	a.w.delay(a.label+" flush", 3*time.Millisecond)
	a.w.locked(func() { a.w.files[a.arrival].durable = a.w.files[a.arrival].blocks })
	return nil
}

func (a *simAttempt) propose(context.Context) (p Proposal, err error) {
	w := a.w
	w.locked(func() {
		if a.dead || w.attempt != a.number || w.place != sourceFile {
			err = errors.New("superseded")
			return
		}
		w.revision++
		p.Ballot = w.revision
	})
	p.Commit = func(ctx context.Context) (bool, error) {
		if a.isDead() {
			return false, errInjected
		}
		w.disturb(a.label + " commit")
		return remotely(ctx, w, a.label+" commit", func() (made bool, _ error) {
			w.locked(func() {
				if made = w.revision == p.Ballot && w.term == a.simTerm; made {
					w.revision, w.place = w.revision+1, a.arrival
					w.require(w.files[a.arrival].durable == w.truth, "the copy has %v durably, and the image %v",
						w.files[a.arrival].durable, w.truth)
				}
			})
			w.disturb(a.label + " committed")
			return made, nil
		})
	}
	return p, err
}
