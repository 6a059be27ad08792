package swap

import (
	"context"
	"time"

	"lunar/datapath/layout"
	"lunar/internal/clock"
)

// session is a node's part in one Leader's swap.
type session struct {
	name    string
	move    Move
	arbiter Arbiter
	calls   chan sessionCall
	stop    context.CancelFunc
	ended   chan struct{}

	// Only run uses what follows.
	access     ImageAccess
	timer      *time.Timer // ends an idle session, or has a hold settled
	sequence   uint64
	unreceived layout.RangeSet
	arrival    uint64 // the file that is prepared
	ballot     int64  // of the last hold
	heldSince  time.Time
	held       time.Duration // how long that took
	phase      sessionPhase
	ending     bool
	settling   *settlement
}

type sessionPhase uint8

const (
	phaseLogging sessionPhase = iota
	phaseHolding
	phaseMoved
)

type sessionCall struct {
	order  Order
	answer chan sessionAnswer
}

type sessionAnswer struct {
	report Report
	err    error
}

// settlement is the question to the database about the present hold.
type settlement struct {
	cancel  context.CancelFunc
	arrival chan uint64 // closed without a value if it was canceled
}

func (s *session) ask(ctx context.Context, o Order) (Report, error) {
	call := sessionCall{o, make(chan sessionAnswer, 1)}
	select {
	case s.calls <- call:
	case <-s.ended:
		return noSession, nil
	case <-ctx.Done():
		return Report{}, ctx.Err()
	}
	select {
	case a := <-call.answer:
		return a.report, a.err
	case <-ctx.Done():
		return Report{}, ctx.Err()
	}
}

func (s *session) await(ctx context.Context) error {
	select {
	case <-s.ended:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// run serves the session until it has ended and holds nothing, or ctx ends.
func (s *session) run(ctx context.Context) {
	s.timer = time.NewTimer(sessionIdle)
	defer s.timer.Stop()
	for (!s.ending || s.phase == phaseHolding) && ctx.Err() == nil {
		var verdict <-chan uint64
		if s.settling != nil {
			verdict = s.settling.arrival
		}
		select {
		case call := <-s.calls:
			report, err := s.obey(ctx, call.order)
			call.answer <- sessionAnswer{report, err}
		case arrival, known := <-verdict:
			if known {
				s.conclude(arrival)
			}
		case <-s.timer.C:
			s.timeOut(ctx)
		case <-ctx.Done():
		}
	}
	if s.phase == phaseHolding {
		s.access.Leave()
		s.endHold(phaseMoved)
	}
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), openLimit)
	defer cancel()
	s.access.Close(closing)
}

func (s *session) timeOut(ctx context.Context) {
	if s.phase != phaseHolding {
		s.ending = true
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	q, ballot := &settlement{cancel, make(chan uint64, 1)}, s.ballot
	s.settling = q
	go func() { // endHold waits for it
		defer close(q.arrival)
		if arrival, err := settle(ctx, s.arbiter, s.move, ballot); err == nil {
			q.arrival <- arrival
		}
	}()
}

// settle asks until the database answers or ctx ends.
func settle(ctx context.Context, a Arbiter, m Move, ballot int64) (uint64, error) {
	for {
		limited, cancel := context.WithTimeout(ctx, callLimit)
		arrival, err := a.Settle(limited, m, ballot)
		cancel()
		if err == nil || clock.Sleep(ctx, settlePause) != nil {
			return arrival, err
		}
	}
}

func (s *session) obey(ctx context.Context, o Order) (r Report, err error) {
	switch {
	case o.Step == StepEnd:
		s.ending = true
		return r, nil
	case o.Step == StepResume || o.Step == StepSwitch:
		return s.release(o), nil
	case s.phase != phaseLogging:
		return r, errStaleOrder
	}
	s.timer.Reset(sessionIdle)
	switch o.Step {
	case StepPrepare:
		err = s.prepare(ctx, o.Arrival)
	case StepHold:
		err = s.hold(ctx, o)
	case StepCollect:
		s.access.Slow(o.Credit, creditLife*time.Duration(min(1, max(0, o.Credit))))
	default:
		err = errStaleOrder
	}
	if err != nil {
		return r, err
	}
	return s.report(o), nil
}

func (s *session) prepare(ctx context.Context, arrival uint64) error {
	if s.arrival != 0 || arrival == 0 {
		return errStaleOrder
	}
	ctx, cancel := context.WithTimeout(ctx, openLimit)
	defer cancel()
	if err := s.access.Prepare(ctx, arrival); err != nil {
		return err
	}
	s.arrival = arrival
	return nil
}

// hold goes on at once if it fails: without this node's answer the ballot cannot be committed.
func (s *session) hold(ctx context.Context, o Order) error {
	if s.arrival == 0 || o.Ballot <= s.ballot || o.Limit <= 0 || o.Limit > maxHoldLimit {
		return errStaleOrder
	}
	s.ballot, s.phase, s.heldSince = o.Ballot, phaseHolding, time.Now()
	s.timer.Reset(o.Limit + settleGrace)
	ctx, cancel := context.WithTimeout(ctx, o.Limit*3/4) // the Leader needs the rest
	defer cancel()
	err := s.access.Hold(ctx)
	if err != nil {
		s.conclude(0)
	}
	return err
}

// report tells the changes that the Leader is not known to have.
func (s *session) report(o Order) Report {
	changed, err := s.access.Changes()
	if err != nil {
		return Report{Lost: err.Error()}
	}
	if o.Received == s.sequence {
		s.unreceived.Take()
	}
	s.unreceived.Add(changed...)
	changed = s.unreceived.Take()
	s.unreceived.Add(changed...)
	s.sequence++
	return Report{Sequence: s.sequence, Changed: changed}
}

// release ends the hold of the order's ballot. A hold that comes after its release is refused.
func (s *session) release(o Order) Report {
	switch {
	case o.Ballot < s.ballot:
		return Report{}
	case o.Ballot > s.ballot && s.phase != phaseHolding:
		s.ballot, s.held = o.Ballot, 0
	case o.Ballot > s.ballot || s.phase != phaseHolding:
	case o.Step == StepSwitch:
		s.conclude(s.arrival)
	default:
		s.conclude(0)
	}
	return Report{Held: s.held}
}

// conclude ends the hold. The image has moved to that file, or not at all for 0.
func (s *session) conclude(arrival uint64) {
	switch arrival {
	case 0:
		s.access.Resume()
		s.endHold(phaseLogging)
	case s.arrival:
		s.access.Switch()
		s.endHold(phaseMoved)
	default: // by a later Leader, whose coordinator had expelled this node
		s.access.Leave()
		s.endHold(phaseMoved)
	}
}

func (s *session) endHold(next sessionPhase) {
	s.phase, s.held = next, time.Since(s.heldSince)
	if q := s.settling; q != nil {
		q.cancel()
		<-q.arrival
		s.settling = nil
	}
	if next == phaseMoved { // only the Leader's question for the time is left, and the old file has to go
		s.timer.Reset(creditLife)
		return
	}
	s.timer.Reset(sessionIdle)
}
