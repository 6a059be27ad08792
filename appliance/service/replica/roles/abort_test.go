package roles

import (
	"context"
	"testing"
	"time"
)

// slowPromotion is a Volume whose Promote waits for a condition before it maps the LUNs, or fails afterwards.
type slowPromotion struct {
	*simTask
	before func() bool
	result error
}

func (v slowPromotion) Promote(ctx context.Context, p Point, term string) error {
	v.wait(v.now.Add(time.Hour), v.before)
	if err := v.simTask.Promote(ctx, p, term); err != nil {
		return err
	}
	return v.result
}

// promoteWith replaces b's loop with one step, which runs when a failover has begun. The usual loop follows it.
func (s *calmWorld) promoteWith(v slowPromotion) {
	s.b.loop.kill()
	s.b.loop = s.start(s.b, "loop", func(t *simTask, e *Engine) {
		t.wait(t.now.Add(time.Hour), func() bool { return s.b.record.Role == promoting })
		v.simTask = t
		e.Volume = v
		_, _ = e.Step(context.Background())
		t.wait(t.now.Add(time.Hour), func() bool { return s.b.record.Promotion.Aborted || s.b.record.Role == standby })
	})
}

func always() bool { return true }

func TestAbortedPromotionLeavesNoLUN(t *testing.T) {
	s := newScenario(t)
	s.promoteWith(slowPromotion{before: always, result: errGone})
	s.refused(s.b, failOverTo(""), "replica release r")
	s.expect(s.b.hasMapped(), "the promotion has mapped its images")
	s.b.inUse = true // the LUNs of an unplanned failover are closed, so no host loses them
	s.must(s.b, release)
	s.roles(primary, standby)
	s.expect(!s.b.hasMapped() && s.b.liveContent() != 0, "the images stay without their LUNs")
}

func TestAbortSparesHostsOfAPlannedFailover(t *testing.T) {
	s := newScenario(t)
	s.promoteWith(slowPromotion{before: always, result: errGone})
	s.refused(s.b, planned, "replica release r")
	s.b.inUse = true
	s.refused(s.b, release, "a host is logged in")
	s.must(s.b, func(ctx context.Context, e *Engine) error { return e.Release(ctx, true) })
	s.expect(s.b.record.Role == standby && !s.b.hasMapped(), "force unmaps the images")
}

func TestLatePromotionLeavesNoLUN(t *testing.T) {
	s := newScenario(t)
	s.promoteWith(slowPromotion{before: func() bool { return s.b.record.Role == standby }})
	s.command(s.b, "failover", failOverTo(""))
	s.pass(10 * time.Second)
	s.b.loop = s.start(s.b, "new coordinator", func(t *simTask, _ *Engine) {
		t.wait(t.now.Add(time.Hour), func() bool { return s.b.record.Promotion.Aborted })
	})
	s.must(s.b, release)
	s.pass(10 * time.Second)
	s.roles(primary, standby)
	s.expect(!s.b.hasMapped() && s.b.liveContent() != 0, "the former coordinator unmaps the images that it has made")
}

func TestDisownedPrimaryStillNamesItsHosts(t *testing.T) {
	s := newScenario(t)
	s.must(s.b, failOverTo(""))
	r := s.b.record
	r.disown(SystemClock{})
	s.expect(r.Contests(s.a.record.Standing()), "the old site learns which hosts have moved")
}
