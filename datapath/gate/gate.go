package gate

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"time"

	"lunar/datapath/gate/link"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

var errRemoved = errors.New("the copy's gate has been removed")

// gate carries out the machine's outputs for one copy. The array's mutex guards it.
type gate struct {
	array  *Array
	name   string
	number machine.Leg
	ctx    context.Context // ends with the array's, or at the removal
	cancel context.CancelCauseFunc
	// progress is signalled when a slot is freed, an ended session returns a request, or ctx ends.
	progress sync.Cond

	session   *session  // nil while Open runs
	leg       *leg      // nil until Attach
	watch     *md.Watch // nil until rule 3 first asks
	batch     []*link.Request
	announced announcedStatus
	detail    string
}

// session is one of a gate's successive sessions.
type session struct {
	link.Session
	gate     *gate
	inFlight int
	ended    bool // the machine no longer hears of it
}

func newGate(a *Array, name string, number machine.Leg) *gate {
	g := &gate{array: a, name: name, number: number, batch: make([]*link.Request, 0, machine.LogTag+1)}
	g.ctx, g.cancel = context.WithCancelCause(a.ctx)
	g.progress.L = &a.mu
	return g
}

// isOver reports whether the machine must no longer hear of the gate. Its number may belong to another one by now.
func (g *gate) isOver() bool { return g.ctx.Err() != nil }

func (g *gate) whyOver() error { return context.Cause(g.ctx) }

func (g *gate) start(l *leg) {
	g.leg = l
	g.array.tasks.Go(func() { g.lose(g.receive()) })
	g.array.tasks.Go(func() { g.lose(g.sendRest()) })
	g.array.tasks.Go(g.session.awaitEnd)
}

func (g *gate) close() {
	g.cancel(errRemoved)
	g.progress.Broadcast()
	if g.session != nil {
		g.session.Close()
	}
	if g.watch != nil {
		_ = g.watch.Close()
	}
	if g.leg != nil {
		g.array.tasks.Go(func() { _ = g.leg.socket.Close() }) // it waits for the reader and the writer
	}
}

// report gives the machine an event that is not on the path of a request.
func (g *gate) report(event func(*machine.Machine)) {
	a := g.array
	a.mu.Lock()
	defer a.mu.Unlock()
	if !g.isOver() {
		event(a.machine)
		a.act()
		a.announce()
	}
}

func (g *gate) lose(err error) {
	g.report(func(m *machine.Machine) {
		g.note(err)
		m.Lost(g.number)
	})
}

// note keeps the first error of a failure, since the later ones follow from it.
func (g *gate) note(err error) {
	if g.detail == "" && err != nil {
		g.detail = err.Error()
	}
}

// act carries out the machine's outputs. It never waits: a gate that is held up must not hold up the others.
func (a *Array) act() {
	for a.ctx.Err() == nil {
		outputs := a.machine.Outputs()
		if len(outputs) == 0 {
			break
		}
		for _, o := range outputs {
			a.carryOut(o)
		}
	}
	for _, g := range a.gates {
		if g != nil && len(g.batch) > 0 {
			g.session.inFlight += len(g.batch)
			g.session.Submit(g.batch)
			g.batch = g.batch[:0]
		}
	}
}

func (a *Array) carryOut(o machine.Output) {
	g := a.gates[o.Leg]
	switch o.Kind {
	case machine.StoreLog:
		g.encodeLog()
		fallthrough
	case machine.Forward, machine.Probe:
		s := g.leg.slots[o.Tag]
		s.request.Receiver = g.session
		s.request.Err = nil
		s.lent = true
		g.batch = append(g.batch, &s.request)
	case machine.Answer:
		g.leg.answer(o.Tag, o.Result)
	case machine.Check:
		a.check(o.Legs)
	case machine.Drop:
		g.startDrop(o.Cause)
	case machine.Mark:
		a.tasks.Go(a.mark)
	case machine.Reconnect:
		a.tasks.Go(g.reconnect)
	case machine.Disconnect:
		g.session.end()
		g.leg.abandonBuffers()
	case machine.EndTerm:
		a.cancel(g.reasonToEnd(o.Cause))
	}
}

// reasonToEnd accepts a nil gate if the term has ended by itself.
func (g *gate) reasonToEnd(cause machine.Cause) error {
	switch {
	case cause == machine.TermEnded, cause == machine.SectorLost:
		return errors.New(string(cause))
	case g.detail == "":
		return fmt.Errorf("copy %s cannot be dropped: %s", g.name, cause)
	}
	return fmt.Errorf("copy %s cannot be dropped: %s: %s", g.name, cause, g.detail)
}

// check carries out a Check. A passing shortage of descriptors or memory must not drop a copy, so after an error the
// writes wait for the next tick.
func (a *Array) check(asked machine.Legs) {
	var used machine.Legs
	for _, g := range a.gates {
		if g == nil || g.leg == nil || !asked.Has(g.number) {
			continue
		}
		inUse, err := g.isInUse()
		if err != nil && a.checkFailures < checkTries {
			a.unchecked = asked
			a.checkFailures++
			return
		}
		g.note(err)
		if inUse || a.options.Array.IsAbsent() { // without an array, the writes are those of md.Array.AssembleFrom
			used = used.With(g.number)
		}
	}
	a.unchecked = 0
	a.checkFailures = 0
	a.machine.Checked(used)
}

// isInUse reports whether md still writes to the leg. The leg becomes a member only after Attach, so the watch begins
// here.
func (g *gate) isInUse() (bool, error) {
	if g.watch == nil {
		watch, err := g.array.options.Array.Watch(g.leg.path)
		if errors.Is(err, fs.ErrNotExist) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		g.watch = watch
	}
	return g.watch.InUse(), nil
}

func (g *gate) startDrop(cause machine.Cause) {
	g.array.tasks.Go(func() {
		ctx, cancel := g.array.beginAttempt(g.ctx)
		defer cancel()
		outcome := g.array.options.Drop(ctx, g.name, cause)
		if outcome == machine.Recorded && !g.isOver() {
			g.failLeg()
		}
		g.report(func(m *machine.Machine) { m.Dropped(g.number, outcome) })
	})
}

// failLeg makes md fail a dropped copy's leg before the errors reach it. md would otherwise repeat each failed write
// sector by sector, while the hosts wait. This only saves time, so its error does not matter. The wait is bounded,
// because opening the array can wait for a request that this gate holds.
func (g *gate) failLeg() {
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = g.array.options.Array.Fail(g.leg.path)
	}()
	select {
	case <-done:
	case <-time.After(failTimeout):
	}
}

func (a *Array) mark() {
	ctx, cancel := a.beginAttempt(a.ctx)
	defer cancel()
	outcome := a.options.Mark(ctx)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.machine.Marked(outcome)
	a.act()
}

// reconnect replaces a broken session, once that has returned the requests which the new one is to repeat.
func (g *gate) reconnect() {
	a := g.array
	a.mu.Lock()
	for g.session.inFlight > 0 && !g.isOver() {
		g.progress.Wait()
	}
	a.mu.Unlock()
	ctx, cancel := a.beginAttempt(g.ctx)
	defer cancel()
	s, err := a.options.Dial(ctx, g.name)
	if err != nil {
		g.report(func(m *machine.Machine) { m.Broken(g.number) })
		return
	}
	adopted := false
	g.report(func(m *machine.Machine) {
		adopted = true
		g.session = &session{Session: s, gate: g}
		a.tasks.Go(g.session.awaitEnd)
		m.Connected(g.number)
	})
	if !adopted {
		s.Close()
	}
}

func (s *session) end() {
	s.ended = true
	s.Close()
}

func (s *session) awaitEnd() {
	<-s.Done()
	s.gate.report(func(m *machine.Machine) { s.breaks(m, s.Err()) })
}

func (s *session) breaks(m *machine.Machine, err error) {
	if !s.ended {
		s.end()
		s.gate.note(err)
		m.Broken(s.gate.number)
	}
}

// Complete implements link.Receiver. It replies to md itself if it can, which saves waking another thread.
func (s *session) Complete(batch []*link.Request) {
	if s.takeAnswers(batch) {
		s.gate.sendReplies()
	}
}

// takeAnswers gives a batch to the machine, and reports whether the caller has got the sender's role.
func (s *session) takeAnswers(batch []*link.Request) (isSender bool) {
	g, a := s.gate, s.gate.array
	a.mu.Lock()
	defer a.mu.Unlock()
	s.inFlight -= len(batch)
	if g.isOver() {
		return false
	}
	isSender = g.leg.becomeSender()
	for _, r := range batch {
		if slot := g.leg.slots[r.Tag]; r == &slot.request {
			slot.lent = false
		}
		if errors.Is(r.Err, link.ErrEnded) {
			s.breaks(a.machine, r.Err)
		}
		if !s.ended {
			a.machine.Answered(g.number, machine.Tag(r.Tag), g.resultOf(r))
		}
	}
	if s.ended {
		g.progress.Broadcast()
	}
	a.act()
	return isSender
}

func (g *gate) resultOf(r *link.Request) machine.Result {
	switch {
	case r.Err == nil:
		return machine.OK
	case errors.Is(r.Err, link.ErrMedium):
		return machine.MediumError
	case r.Command != link.Discard:
		g.note(r.Err)
	}
	return machine.IOError
}
