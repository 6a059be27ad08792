package roles

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"
)

// overtaken is in the message of errOvertaken.
const overtaken = "another command changed the replica"

type simCommand = func(context.Context, *Engine) error

func yieldTo(g Greeting) simCommand {
	return func(ctx context.Context, e *Engine) error {
		_, err := e.Yield(ctx, g)
		return err
	}
}

// makeStale tells a primary of a later term, which the other site does not have.
func makeStale(ctx context.Context, e *Engine) error {
	_, err := e.Hello(ctx, Greeting{Role: primary, Head: Mark{Number: 9, Term: "00000000"}})
	return err
}

// unsentOffer cuts the link, and returns the offer of a point that a takes then.
func (s *calmWorld) unsentOffer() Offer {
	s.cut = true
	s.write(s.a)
	s.refused(s.a, runNow, "injected")
	return Offer{From: s.a.record.greeting(), Point: s.a.record.Head}
}

func TestOfferOfAnEarlierTerm(t *testing.T) {
	s := newScenario(t)
	late := s.unsentOffer()
	s.must(s.a, release)
	s.must(s.a, failOverTo(""))
	s.cut = false
	s.replicate(s.a)
	late.Point.Seq += 10 // so that only its term speaks against it
	s.refused(s.b, func(ctx context.Context, e *Engine) error {
		_, err := e.Offer(ctx, late)
		return err
	}, "follows another primary")
}

// The age in a commit counts from its own offer. For a later session it would make the point seem younger.
func TestCommitOfAnEarlierSession(t *testing.T) {
	s := newScenario(t)
	offer := s.unsentOffer()
	var first Welcome
	s.must(s.b, func(ctx context.Context, e *Engine) (err error) {
		if first, err = e.Offer(ctx, offer); err == nil {
			_, err = e.Offer(ctx, offer)
		}
		return err
	})
	s.b.session.content, s.b.session.arrived = s.a.liveContent(), true
	s.refused(s.b, func(ctx context.Context, e *Engine) error {
		_, err := e.Commit(ctx, Commit{Session: first.Session})
		return err
	}, overtaken)
}

func TestPrimaryYieldsOnlyToItsStandby(t *testing.T) {
	s := newScenario(t)
	late := s.b.record.greeting()
	s.must(s.b, planned)
	s.must(s.a, planned)
	s.refused(s.a, yieldTo(late), overtaken)
	s.refused(s.a, yieldTo(Greeting{Role: promoting, Head: s.a.record.Head}), overtaken)
	s.pass(time.Minute)
	s.roles(primary, standby)
}

// stallingStore runs meanwhile before the first Save of a state that matches.
type stallingStore struct {
	Store
	matches   func(State) bool
	meanwhile func()
}

func (s *stallingStore) Save(ctx context.Context, revision int64, state State) error {
	if meanwhile := s.meanwhile; meanwhile != nil && s.matches(state) {
		s.meanwhile = nil
		meanwhile()
	}
	return s.Store.Save(ctx, revision, state)
}

// stalled returns a command that stands still for a minute when it is about to release or to promote. Meanwhile
// another one runs at a site.
func (s *calmWorld) stalled(command simCommand, at *simSite, other simCommand) simCommand {
	return func(ctx context.Context, e *Engine) error {
		e.Store = &stallingStore{
			Store:   e.Store,
			matches: func(to State) bool { return to.Role == promoting || to.Making.Final && to.Making.Local },
			meanwhile: func() {
				s.command(at, "meanwhile", other)
				_ = e.Clock.Sleep(ctx, 6*time.Second) // the simulation sleeps ten times as long
			},
		}
		return command(ctx, e)
	}
}

func TestYieldIsOvertaken(t *testing.T) {
	s := newScenario(t)
	s.refused(s.a, s.stalled(yieldTo(s.b.record.greeting()), s.a, release), overtaken)
	s.roles(standby, standby)
}

func TestFailoverIsOvertaken(t *testing.T) {
	s := newScenario(t)
	s.refused(s.b, s.stalled(failOverTo(""), s.b, failOverTo("")), overtaken)
	s.roles(stale, primary)

	s = newScenario(t)
	s.refused(s.b, s.stalled(planned, s.a, failOverTo("")), overtaken)
	s.roles(primary, standby)
}

func TestStaleSiteHandsNothingOver(t *testing.T) {
	s := newScenario(t)
	s.must(s.a, makeStale)
	s.refused(s.b, planned, "is stale, and cannot hand over")
}

// Each site has the final point of its own term, which lacks the writes of the other.
func TestOtherTermHandsNothingOver(t *testing.T) {
	s := newScenario(t)
	s.cut = true
	s.must(s.a, release)
	for _, at := range s.sites {
		s.must(at, failOverTo(""))
		s.write(at)
		s.must(at, release)
	}
	s.cut = false
	s.refused(s.b, planned, "is standby, and cannot hand over")
}

func TestDeletionNeedsForce(t *testing.T) {
	s := newScenario(t)
	needsForce := func(r Record, words string) {
		t.Helper()
		err := r.CheckDelete(false)
		s.expect(err != nil && strings.Contains(err.Error(), words), fmt.Sprintf("%q, not %v", words, err))
		s.expect(r.CheckDelete(true) == nil, "force is enough")
	}
	s.b.record.Keep = "5"
	good := s.replicate(s.a)
	bad := s.replicate(s.a)
	s.expect(s.a.record.CheckDelete(false) == nil, "the primary's images have all")
	needsForce(s.b.record, "in point "+bad)
	s.must(s.b, failOverTo(good))
	needsForce(s.b.record, "in point "+bad)
	for _, role := range []string{releasing, promoting} {
		needsForce(Record{State: State{Role: role}}, "only in its files")
	}
}
