package roles

import (
	"cmp"
	"context"
	"testing"
	"time"
)

// failingPromotion is a Volume whose Promote fails after it has mapped the LUNs.
type failingPromotion struct{ Volume }

func (v failingPromotion) Promote(ctx context.Context, p Point, term string) error {
	return cmp.Or[error](v.Volume.Promote(ctx, p, term), errGone)
}

// failPromotion replaces b's loop with one step, which runs when a failover has begun. The usual loop follows when
// the promotion is aborted.
func (s *calmWorld) failPromotion() {
	s.b.loop.kill()
	s.b.loop = s.start(s.b, "loop", func(t *simTask, e *Engine) {
		t.wait(t.now.Add(time.Hour), func() bool { return s.b.record.Role == promoting })
		e.Volume = failingPromotion{t}
		_, _ = e.Step(context.Background())
		t.wait(t.now.Add(time.Hour), func() bool { return s.b.record.Promotion.Aborted })
	})
}

func TestAbortedPromotionLeavesNoLUN(t *testing.T) {
	s := newScenario(t)
	s.failPromotion()
	s.refused(s.b, failOverTo(""), "replica release r")
	s.expect(s.b.hasMapped(), "the promotion has mapped its images")
	s.b.inUse = true // the LUNs of an unplanned failover are closed, so no host loses them
	s.must(s.b, release)
	s.roles(primary, standby)
	s.expect(!s.b.hasMapped() && s.b.liveContent() != 0, "the images stay without their LUNs")
}

func TestAbortSparesHostsOfAPlannedFailover(t *testing.T) {
	s := newScenario(t)
	s.failPromotion()
	s.refused(s.b, planned, "replica release r")
	s.b.inUse = true
	s.refused(s.b, release, "a host is logged in")
	s.must(s.b, func(ctx context.Context, e *Engine) error { return e.Release(ctx, true) })
	s.expect(s.b.record.Role == standby && !s.b.hasMapped(), "force unmaps the images")
}

func TestDisownedPrimaryStillNamesItsHosts(t *testing.T) {
	s := newScenario(t)
	s.must(s.b, failOverTo(""))
	r := s.b.record
	r.disown(SystemClock{})
	s.expect(r.Contests(s.a.record.Standing()), "the old site learns which hosts have moved")
}
