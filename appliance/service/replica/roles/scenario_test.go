package roles

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
)

// calmWorld is a simulation without faults, in which the first point has arrived at b.
type calmWorld struct {
	*simWorld
	t    *testing.T
	a, b *simSite
}

func newScenario(t *testing.T) *calmWorld {
	w := newWorld(1)
	s := &calmWorld{w, t, w.sites[0], w.sites[1]}
	s.b.skew = s.a.skew + 24*time.Hour
	s.a.record.Every, s.b.record.Every = time.Hour, time.Hour
	t.Cleanup(func() {
		if w.killAll(nil); w.failure != "" {
			t.Error(w.failure)
		}
	})
	s.replicate(s.a)
	return s
}

// replicate sends a point that has a new write, and returns its name.
func (s *calmWorld) replicate(from *simSite) string {
	s.write(from)
	s.must(from, runNow)
	s.pass(5 * time.Second)
	return s.show(from).Newest
}

func (s *calmWorld) show(at *simSite) api.Replica { return at.record.Describe(s.now.Add(at.skew)) }

func (s *calmWorld) expect(ok bool, what string) {
	s.t.Helper()
	if !ok {
		s.t.Fatalf("expected: %s\n%s\na: %s\nb: %s", what, s.failure, summary(&s.a.record), summary(&s.b.record))
	}
}

func (s *calmWorld) roles(a, b string) {
	s.t.Helper()
	s.expect(s.a.record.Role == a && s.b.record.Role == b, a+" and "+b)
}

func (s *calmWorld) refused(at *simSite, command func(context.Context, *Engine) error, words string) {
	s.t.Helper()
	err := s.do(at, command)
	s.expect(err != nil && strings.Contains(err.Error(), words), fmt.Sprintf("%q, not %v", words, err))
}

func (s *calmWorld) divergedAt(at *simSite) (names []string) {
	for _, p := range s.show(at).Points {
		if p.Diverged {
			names = append(names, p.Name)
		}
	}
	return names
}

func (s *calmWorld) onlyDifferencesTravelled() {
	s.t.Helper()
	s.expect(s.seen["sent without a base"] == 1, "only the first copy has no base")
}

func deletePoint(name string, force bool) func(context.Context, *Engine) error {
	return func(ctx context.Context, e *Engine) error { return e.DeletePoint(ctx, name, force) }
}

func TestPlannedFailoverAndBack(t *testing.T) {
	s := newScenario(t)
	s.a.inUse = true
	s.refused(s.b, planned, "a host is logged in")
	s.refused(s.a, release, "a host is logged in")
	s.refused(s.a, planned, "is primary at this site")
	s.roles(primary, standby)
	s.a.inUse, s.b.live[0] = false, &simImage{}
	s.refused(s.b, planned, "in the way")
	s.roles(primary, standby)
	s.b.live[0], s.cut = nil, true
	s.refused(s.b, planned, "--unplanned")
	s.cut, s.a.record.Paused = false, true
	for _, to := range []*simSite{s.b, s.a, s.b} {
		s.write(to.other)
		all := to.other.liveContent()
		s.must(to, planned)
		s.expect(to.liveContent() == all && to.other.live == [2]*simImage{}, "the images have moved")
		s.a.record.Paused = false
		s.replicate(to)
	}
	s.roles(standby, primary)
	s.expect(s.divergedAt(s.a) == nil && s.divergedAt(s.b) == nil, "nothing has diverged")
	s.onlyDifferencesTravelled()
}

func TestOldPrimaryComesBack(t *testing.T) {
	s := newScenario(t)
	s.cut = true
	s.write(s.a)
	s.must(s.b, failOverTo(""))
	s.write(s.b)
	s.pass(3 * time.Hour)
	s.write(s.a)
	s.cut = false
	s.pass(time.Minute)
	s.roles(stale, primary)
	written := s.a.liveContent()
	s.expect(len(s.divergedAt(s.a)) == 1 && s.taken[s.divergedAt(s.a)[0]].content == written, "a point of its writes")
	s.expect(strings.Contains(s.show(s.a).Problem, "replica release r"), "the stale site says what to do")
	s.refused(s.b, runNow, "replica release r")
	s.refused(s.a, planned, "--unplanned")

	s.must(s.a, release)
	for range 3 {
		s.replicate(s.b)
		s.pass(2 * time.Minute)
	}
	s.onlyDifferencesTravelled()
	kept := s.divergedAt(s.a)
	s.expect(len(kept) == 1 && s.taken[kept[0]].content == written && len(s.a.points) == 2, "its writes stay")
	s.expect(s.a.record.CheckDelete(false) != nil && s.b.record.CheckDelete(false) == nil, "only a needs force")
	s.refused(s.a, deletePoint(kept[0], false), "--force")
	s.must(s.a, deletePoint(kept[0], true))
	s.expect(len(s.a.points) == 1, "the point is gone")
}

func TestBothSitesMadeFirst(t *testing.T) {
	s := newScenario(t)
	s.cut = true
	s.must(s.b, failOverTo(""))
	s.must(s.a, release)
	s.must(s.a, failOverTo(""))
	s.write(s.a)
	s.write(s.b)
	s.cut = false
	s.pass(time.Minute)
	s.roles(stale, stale)
	images := s.a.live
	s.must(s.b, release)
	s.must(s.a, failOverTo(""))
	s.replicate(s.a)
	s.expect(s.a.live == images && len(s.divergedAt(s.b)) == 1, "a keeps its images, and b its writes")
}

func TestFailoverToAnOlderPoint(t *testing.T) {
	s := newScenario(t)
	s.b.record.Keep = "5"
	good := s.replicate(s.a)
	bad := s.replicate(s.a)
	s.refused(s.b, failOverTo("1.1.00000000"), "no intact point")
	s.must(s.b, failOverTo(good))
	s.b.record.Keep = "1"
	s.must(s.a, release)
	s.replicate(s.b)
	s.expect(slices.Equal(s.divergedAt(s.b), []string{bad}), "the later point stays")
	s.expect(s.b.liveContent()&s.taken[bad].content == s.taken[good].content, "the images have only the good writes")
	s.onlyDifferencesTravelled()
}

func TestPromotionThatIsStuck(t *testing.T) {
	s := newScenario(t)
	s.start(s.b, "in the way", func(t *simTask, _ *Engine) {
		t.wait(t.now.Add(time.Hour), func() bool { return s.b.record.Role == promoting })
		s.b.live[1] = &simImage{}
	})
	s.refused(s.b, failOverTo(""), "replica release r")
	s.refused(s.b, deletePoint(s.show(s.b).Newest, true), "being promoted")
	s.must(s.b, release)
	s.replicate(s.a)
	s.roles(primary, standby)
}

func TestBaseIsDeleted(t *testing.T) {
	for i := range 2 {
		s := newScenario(t)
		s.damage(s.sites[i])
		s.replicate(s.a)
		s.settle()
		s.checkHealed(s.a)
	}
}

func TestPointCannotBeReadForAWhile(t *testing.T) {
	s := newScenario(t)
	s.b.record.Keep = "3"
	older, newest := s.replicate(s.a), s.replicate(s.a)
	s.cut = true
	set := func(name string, c Condition) {
		p := s.b.record.last(hasName(name))
		s.expect(p != nil, "point "+name+" stays")
		s.b.points[p.Stored].condition = c
	}
	set(older, Broken)
	s.pass(2 * time.Minute)
	set(older, Whole)

	set(newest, Broken)
	s.refused(s.b, failOverTo(""), "--point "+older)
	s.roles(primary, standby)
	set(newest, Whole)
	s.must(s.b, failOverTo(""))
	s.expect(s.b.liveContent() == s.taken[newest].content, "the images are those of the newest point")
}

func TestRestoredDatabase(t *testing.T) {
	for i := range 2 {
		s := newScenario(t)
		at := s.sites[i]
		at.saves = []State{at.record.State}
		s.replicate(s.a)
		newest := s.replicate(s.a)
		s.restore(at)
		s.pass(time.Minute)
		s.expect(s.show(s.a).Newest == newest && s.show(s.b).Newest == newest, "the newest point is found")
		s.replicate(s.a)
		s.onlyDifferencesTravelled()
	}
}

// A site in a virtual machine can be put back with its volume. Its points then get the numbers of others.
func TestPrimaryIsPutBack(t *testing.T) {
	s := newScenario(t)
	state, points, first, second := s.a.record.State, maps.Clone(s.a.points), *s.a.live[0], *s.a.live[1]
	for name, p := range points {
		points[name] = new(*p)
	}
	only := s.replicate(s.a)
	s.killAll(s.a)
	s.a.record.State, s.a.points, s.a.live, s.a.owed = state, points, [2]*simImage{&first, &second}, 0
	s.cut = true
	s.pass(3 * time.Hour)
	s.cut = false
	s.pass(time.Minute)
	s.roles(stale, standby)
	s.must(s.a, failOverTo(""))
	s.replicate(s.a)
	s.expect(slices.Equal(s.divergedAt(s.b), []string{only}), "the standby keeps what the primary has forgotten")
}

func TestTransferIsContinued(t *testing.T) {
	for _, code := range []api.Code{api.Unavailable, api.Full} {
		s := newScenario(t)
		s.b.refuses = func(Point) error { return api.Errorf(code, "not now") }
		s.refused(s.a, runNow, "not now")
		begun := s.show(s.a).Sending
		s.pass(3 * time.Hour)
		s.expect(strings.Contains(s.show(s.b).Problem, "not now"), "the standby tells why nothing comes")
		s.expect(s.show(s.b).BehindNS >= int64(3*time.Hour), "it is three hours behind")
		s.b.refuses = nil
		s.pass(2 * time.Minute)
		s.expect(s.b.had[begun] == (code == api.Unavailable), "only a point that may be at fault gives way")
		s.expect(s.show(s.a).Sending == "" && s.show(s.b).BehindNS < int64(time.Hour), "it has caught up")
		s.onlyDifferencesTravelled()
	}
}

func TestPause(t *testing.T) {
	s := newScenario(t)
	s.a.record.Paused = true
	before := s.show(s.b).Newest
	s.pass(3 * time.Hour)
	s.expect(s.show(s.b).Newest == before, "nothing is sent")
	s.expect(s.replicate(s.a) != before, "a run is done all the same")
	s.b.record.Paused = true
	s.refused(s.a, runNow, "paused at the standby")
	s.refused(s.b, planned, "replica resume r")
}

func TestClockIsSetBack(t *testing.T) {
	s := newScenario(t)
	s.b.refuses = func(Point) error { return errInjected }
	s.refused(s.a, runNow, "injected")
	begun := s.show(s.a).Sending
	s.pass(10 * time.Minute)
	s.a.skew -= 24 * time.Hour
	s.liar = &simSite{} // the checks know only clocks that run evenly
	d := s.show(s.a)
	s.expect(d.BehindNS > int64(10*time.Minute) && len(d.Warnings) == 1, "it does not seem to be up to date")
	s.b.refuses, s.b.record.Keep = nil, "5"
	s.pass(time.Minute)
	old := s.b.record.last(hasName(begun))
	s.expect(old != nil && age(old, s.now.Add(s.b.skew)) > 10*time.Minute, "the old point does not seem fresh")
	s.expect(s.show(s.b).Newest != begun && s.show(s.b).BehindNS < int64(5*time.Minute), "a new one follows")
}

func TestRefusalIsNotRepeatedAtOnce(t *testing.T) {
	s := newScenario(t)
	s.b.refuses = func(Point) error { return api.Errorf(api.Full, "full") }
	s.refused(s.a, runNow, "full")
	before := s.b.record.Serial
	s.pass(10 * time.Minute)
	s.expect(s.b.record.Serial-before <= 11, "an offer a minute")
}

func TestLastTermIsClaimed(t *testing.T) {
	s := newScenario(t)
	lie := func(ctx context.Context, e *Engine) error {
		_, err := e.Hello(ctx, Greeting{Role: primary, Head: Mark{Number: maxNumber, Term: "00000000"}})
		return err
	}
	s.must(s.a, lie)
	s.pass(time.Minute) // in which the other site is honest again
	s.must(s.a, failOverTo(""))
	s.replicate(s.a)

	s.must(s.b, lie)
	s.must(s.b, failOverTo(s.b.record.lastWhole(isAny).Name()))
	s.expect(s.b.liveContent() != 0 && strings.Contains(s.show(s.b).Problem, "replica delete r"), "a way out")
}

// The standby fails over before it has heard that the primary has let the earlier base expire.
func TestFailoverRightAfterAPoint(t *testing.T) {
	s := newScenario(t)
	s.b.loop.wake, s.b.loop.orWhen = s.now.Add(time.Hour), nil
	before := s.a.record.Shared
	s.start(s.a, "cut", func(t *simTask, _ *Engine) {
		t.wait(t.now.Add(time.Hour), func() bool { return s.a.record.Shared != before })
		s.cut = true
	})
	s.replicate(s.a)
	s.b.loop.kill()
	s.must(s.b, failOverTo(""))
	s.pass(time.Minute)
	s.cut = false
	s.must(s.a, release)
	s.replicate(s.b)
	s.onlyDifferencesTravelled()
}

func TestRestoredReleaseWithoutItsPlan(t *testing.T) {
	s := newScenario(t)
	s.a.record.beginOwn(true, s.a.loop)
	s.a.record.Role = releasing
	s.pass(time.Minute)
	s.roles(stale, standby)
	s.must(s.a, release)
}

func TestPlannedFailoverTellsOfItsTerm(t *testing.T) {
	s := newScenario(t)
	s.start(s.b, "stall", func(t *simTask, _ *Engine) {
		t.wait(t.now.Add(time.Hour), func() bool { return s.b.record.Role == primary })
		for _, at := range s.sites {
			at.loop.wake, at.loop.orWhen = s.now.Add(time.Hour), nil
		}
	})
	s.must(s.b, planned)
	s.expect(sameTerm(s.a.record.Head, s.b.record.Head), "the old primary follows, without any loop")
}

func TestDatabaseFromBeforeAPromotion(t *testing.T) {
	s := newScenario(t)
	s.b.saves = []State{s.b.record.State}
	s.must(s.b, planned)
	s.pass(time.Minute)
	s.restore(s.b)
	s.pass(time.Minute)
	s.roles(standby, primary)
	s.replicate(s.b)
}
