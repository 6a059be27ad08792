package swap

import (
	"context"
	"errors"
	"time"

	"lunar/datapath/layout"
	"lunar/internal/clock"
)

// simNode is a node with one host.
type simNode struct {
	w           *simWorld
	number      int
	name        string
	participant *Participant
	unit        *simUnit // nil: the image is not open
	opening     bool
	received    []Order
}

// simUnit is a node's logical unit with its open file.
type simUnit struct {
	file     uint64
	held     bool
	expelled bool // it is no holder, and its commands wait
	gone     bool
	running  int
	log      *simAccess // may be nil
	heldAt   time.Time
	// preempts counts the losses of the reservation, each of which aborts the commands that have not ended.
	preempts int
}

const simPoll = 5 * time.Millisecond

// until polls a condition under mu, and reports whether it has come true.
func (w *simWorld) until(ctx context.Context, condition func() bool) (ok bool) {
	for pause := simPoll; ; pause += pause / 4 {
		if w.locked(func() { ok = condition() }); ok || clock.Sleep(ctx, pause) != nil {
			return ok
		}
	}
}

// attach asks the coordinator for the source, and reports whether it was refused. The caller holds mu.
func (w *simWorld) attach() (answered, refused bool) {
	switch d := w.term.watch; {
	case w.term.departed:
		return true, true
	case d != nil && d.sealed:
		return false, false
	case d != nil:
		d.disturbed = true
	}
	return true, false
}

// mapImage opens the file that the database names, which may be outdated by then.
func (n *simNode) mapImage() {
	w, busy := n.w, false
	w.locked(func() {
		if busy = n.opening || n.unit != nil && !n.unit.gone; !busy {
			n.opening = true
		}
	})
	for refused := !busy; refused && w.ctx.Err() == nil; {
		var file uint64
		w.locked(func() { file = w.place })
		w.delay(n.name+" open", 10*time.Millisecond)
		w.until(w.ctx, func() (answered bool) {
			if answered, refused = true, false; file == sourceFile {
				answered, refused = w.attach()
			}
			if answered && !refused {
				n.unit, n.opening = &simUnit{file: file}, false
			}
			return answered
		})
	}
}

func (n *simNode) kill() {
	var p *Participant
	n.w.locked(func() {
		if n.unit != nil {
			n.unit.gone = true
		}
		p, n.participant = n.participant, NewParticipant(n.open, simArbiter{n.w, n.name})
		n.w.tally["killed"]++
	})
	p.Close(n.w.ctx)
	n.w.delay(n.name+" restart", 100*time.Millisecond)
	n.mapImage()
}

// expel makes the node no holder for a while. Its session goes on.
func (n *simNode) expel() {
	w := n.w
	var u *simUnit
	w.locked(func() {
		if n.unit != nil && n.unit.file == sourceFile && n.unit.running == 0 && !n.unit.expelled {
			u = n.unit
			u.expelled = true
			w.tally["expelled"]++
		}
	})
	if u == nil {
		return
	}
	_ = clock.Sleep(w.ctx, time.Duration(w.draw(n.name+" away", int64(time.Second))))
	w.until(w.ctx, func() bool {
		answered, refused := true, false
		if u.file == sourceFile {
			answered, refused = w.attach()
		}
		u.expelled, u.gone = !answered, u.gone || refused
		return answered
	})
}

func (n *simNode) leaveVolume() { n.current().LeaveVolume(n.w.ctx, "") }

func (n *simNode) current() (p *Participant) {
	n.w.locked(func() { p = n.participant })
	return p
}

// receive obeys an order, and by a fault an earlier one again.
func (n *simNode) receive(o Order) (Report, error) {
	r, err := n.current().Obey(n.w.ctx, o)
	var earlier []Order
	n.w.locked(func() {
		if earlier = n.received; o.Step != StepCollect {
			n.received = append(earlier, o)
		}
	})
	if len(earlier) > 0 && n.w.fault(n.name+" repeat") {
		_, _ = n.current().Obey(n.w.ctx, earlier[n.w.draw(n.name+" which", int64(len(earlier)))])
	}
	return r, err
}

// runHost sends commands, less often as time goes by.
func (n *simNode) runHost(ctx context.Context) {
	w := n.w
	think := func() time.Duration {
		return time.Duration(w.draw(n.name+" think", int64(20*time.Millisecond+time.Since(w.began)/16)))
	}
	for clock.Sleep(ctx, think()) == nil {
		var u *simUnit
		gone := false
		w.locked(func() { u, gone = n.unit, n.unit != nil && n.unit.gone })
		switch kind := w.draw(n.name+" command", 16); {
		case gone:
			n.mapImage()
		case u == nil:
		case kind == 0:
			n.reserve()
		default:
			n.command(ctx, u, kind%3)
		}
	}
}

// reserve preempts the reservation and aborts the others' commands, or releases it.
func (n *simNode) reserve() {
	w := n.w
	w.locked(func() {
		if w.reservation == n.number {
			w.reservation = -1
			return
		}
		w.reservation = n.number
		for _, other := range w.nodes {
			if other != n && other.unit != nil {
				other.unit.preempts++
			}
		}
	})
}

// command reads a block for kind 0, writes it for 1, and compares and writes it for 2.
func (n *simNode) command(ctx context.Context, u *simUnit, kind int64) {
	w, block := n.w, n.w.draw(n.name+" block", simBlocks)
	var file uint64
	var preempts int
	var expected uint64
	w.locked(func() {
		if preempts, expected = u.preempts, w.truth[block]; w.reservation >= 0 && w.reservation != n.number {
			kind = 0
		}
	})
	if !w.until(ctx, func() bool {
		if u.gone || !u.held && !u.expelled {
			file = u.file
			u.running++
			return true
		}
		return false
	}) {
		return
	}
	w.delay(n.name+" disk", 6*time.Millisecond)
	w.locked(func() {
		if u.running--; u.gone || u.preempts != preempts {
			return
		}
		f := w.files[file]
		w.require(file == w.place, "OnePlace: %s uses file %d, and the image is file %d", n.name, file, w.place)
		w.require(f.blocks[block] == w.truth[block], "%s finds %d in block %d, not %d", n.name, f.blocks[block], block,
			w.truth[block])
		if w.tally["commands"]++; kind == 0 || kind == 2 && f.blocks[block] != expected {
			return
		}
		w.require(w.reservation < 0 || w.reservation == n.number, "%s writes against the reservation", n.name)
		w.stamp++
		if f.blocks[block], w.truth[block] = w.stamp, w.stamp; u.log != nil {
			u.log.changed = append(u.log.changed, layout.Range{Off: block, Len: 1})
		}
	})
}

// simAccess implements ImageAccess.
type simAccess struct {
	n       *simNode
	u       *simUnit
	changed []layout.Range
	arrival uint64
}

func (n *simNode) open(context.Context, Move, bool) (ImageAccess, error) {
	a := &simAccess{n: n}
	n.w.locked(func() {
		if u := n.unit; u != nil && !u.gone && u.file == sourceFile {
			a.u, u.log = u, a
		}
	})
	if a.u == nil {
		return nil, errors.New("not open")
	}
	return a, nil
}

func (a *simAccess) Changes() (all []layout.Range, err error) {
	doubt := a.n.w.fault(a.n.name+" doubt") && a.n.w.fault(a.n.name+" doubt indeed") // rarer than other faults
	a.n.w.locked(func() {
		if all, a.changed = a.changed, nil; doubt && a.u.log == a {
			a.u.log = nil
		}
		if a.u.log != a || a.u.gone {
			err = errInjected
		}
	})
	return all, err
}

func (a *simAccess) Slow(int64, time.Duration) {}

func (a *simAccess) Prepare(_ context.Context, arrival uint64) error {
	a.arrival = arrival
	return nil
}

func (a *simAccess) Hold(ctx context.Context) error {
	w := a.n.w
	w.locked(func() { a.u.held, a.u.heldAt = true, time.Now() })
	w.disturb(a.n.name + " hold")
	if !w.until(ctx, func() bool { return a.u.running == 0 }) {
		return ctx.Err()
	}
	return nil
}

func (a *simAccess) release(outcome string, change func()) {
	w := a.n.w
	w.locked(func() {
		w.require(a.u.held, "%s ends a hold that it has not begun", a.n.name)
		a.u.held, w.longestHold = false, max(w.longestHold, time.Since(a.u.heldAt))
		w.tally[outcome]++
		change()
	})
}

func (a *simAccess) Resume() { a.release("resumed", func() {}) }
func (a *simAccess) Switch() { a.release("switched", func() { a.u.file = a.arrival }) }
func (a *simAccess) Leave()  { a.release("left", func() { a.u.gone = true }) }

func (a *simAccess) Close(context.Context) {
	a.n.w.locked(func() {
		if a.u.log == a {
			a.u.log = nil
		}
	})
}
