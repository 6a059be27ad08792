package roles

import (
	"context"
	"errors"
	"slices"
	"time"

	"lunar/appliance/api"
)

const releaseTries = 3 // a point that falls due overtakes the plan of a release

// A command polls the record until the loop has done its part. The interval grows with the time waited.
const (
	minPoll   = 20 * time.Millisecond
	maxPoll   = 200 * time.Millisecond
	pollShare = 100
)

// await returns when done says so, or the loop has failed. The caller has rung for it.
func (e *Engine) await(ctx context.Context, done func(r *Record) (bool, error)) error {
	for poll := minPoll; ; poll = min(poll+poll/pollShare, maxPoll) {
		r, err := e.Store.Load(ctx)
		if err != nil {
			return err
		}
		if ok, err := done(&r); ok || err != nil {
			return err
		}
		if r.Problem != "" {
			return &api.Error{Code: api.Code(r.ProblemCode), Message: r.problem()}
		}
		if err := e.Clock.Sleep(ctx, poll); err != nil {
			return err
		}
	}
}

func (r *Record) wrongRole(hint string) error {
	return api.Errorf(api.Invalid, "replica %s is %s at this site", r.Name, r.Role).WithHint(hint, r.Name)
}

// Run takes a point, also in a pause, and waits until the standby has it or a later one.
func (e *Engine) Run(ctx context.Context) (point api.ReplicaPoint, err error) {
	asked, _, err := e.survey(ctx, func(r *Record) error {
		if r.Role != primary {
			return r.wrongRole("only the primary takes points; see lunarctl replica show %s")
		}
		r.Wanted = r.Serial + 1
		r.ring()
		return nil
	})
	if err != nil {
		return point, err
	}
	err = e.await(ctx, func(r *Record) (bool, error) {
		if p := r.stored(r.Shared); p != nil && p.Local && p.Serial >= asked.Wanted {
			point = r.describePoint(p)
			return true, nil
		}
		switch {
		case r.Role != primary:
			return false, r.wrongRole("see lunarctl replica show %s")
		case r.Wanted < asked.Wanted:
			return false, errOvertaken
		}
		return false, nil
	})
	return point, err
}

// Find returns the whole point of that name, or for "" the newest of the present history. With unverified, an
// unverified point counts too.
func (e *Engine) Find(ctx context.Context, name string, unverified bool) (Point, error) {
	r, err := e.look(ctx)
	if err != nil {
		return Point{}, err
	}
	return r.find(name, unverified)
}

func (r *Record) find(name string, unverified bool) (Point, error) {
	matches, what := hasName(name), "no intact point "+oneLine(name)
	if name == "" {
		matches, what = r.current, "no point of the current primary yet"
	}
	p := r.lastWhole(matches)
	doubted := r.last(func(q *Point) bool { return q.Unverified && matches(q) })
	if name == "" {
		doubted = r.newerUnverified()
	}
	switch {
	case doubted != nil && unverified && (p == nil || name == ""):
		return *doubted, nil
	case p != nil:
		return *p, nil
	case doubted != nil:
		return Point{}, api.Errorf(api.Refused, "point %s is unverified: a repair may have changed its data",
			doubted.Name()).
			WithHint("it may be intact; --unverified tests it or fails over to it")
	}
	return Point{}, r.lacks(what)
}

// newerUnverified returns the newest unverified point of the present history, unless a whole point is newer.
func (r *Record) newerUnverified() *Point {
	p := r.last(func(p *Point) bool { return r.current(p) && (p.Unverified || !p.Broken) })
	if p == nil || !p.Unverified {
		return nil
	}
	return p
}

func (r *Record) lacks(what string) error {
	return api.Errorf(api.NotFound, "replica %s has %s at this site", r.Name, what).
		WithHint("lunarctl replica show %s lists the points", r.Name)
}

// Release makes this site a standby, and its images a point. It also aborts a promotion, whose images stay
// without their LUNs.
func (e *Engine) Release(ctx context.Context, force bool) error {
	r, _, err := e.survey(ctx, func(r *Record) error {
		if r.Role == releasing {
			r.ring()
		}
		return nil
	})
	if err == nil && r.Role == promoting {
		r, err = e.abortPromotion(ctx, r.Promotion, force)
	}
	for try := 1; err == nil && r.hasImages(); try++ {
		r, err = e.beginRelease(ctx, force, func(r *Record) error {
			if !r.hasImages() {
				return errOvertaken
			}
			return nil
		})
		if errors.Is(err, errOvertaken) && try < releaseTries {
			r, err = e.look(ctx)
		}
	}
	if err != nil {
		return err
	}
	return e.await(ctx, func(r *Record) (bool, error) {
		if r.Role != standby && r.Role != releasing && !r.Promotion.Aborted {
			return false, errOvertaken
		}
		return r.Role == standby, nil
	})
}

// beginRelease leaves the rest to the loop. The files are chosen before the role changes, so a loop that is
// late cannot take away those of a later term. There is no way back but through the final point.
func (e *Engine) beginRelease(ctx context.Context, force bool, allowed func(*Record) error) (*Record, error) {
	r, err := e.update(ctx, func(r *Record) error {
		if err := allowed(r); err != nil {
			return err
		}
		if err := r.CheckHome(); err != nil { // the final point would be sent
			return err
		}
		r.beginOwn(true, e.Clock)
		return nil
	})
	if err != nil {
		return nil, err
	}
	final := r.Making
	if err := e.Volume.PlanRelease(ctx, final, force); err != nil {
		e.giveUp(ctx, final)
		return nil, err
	}
	return e.update(ctx, func(r *Record) error {
		if r.Making.Stored != final.Stored {
			return errOvertaken
		}
		r.Role = releasing
		r.ring()
		return nil
	})
}

// DeletePoint deletes a point at this site. One from which no other here descends needs force.
func (e *Engine) DeletePoint(ctx context.Context, name string, force bool) error {
	var stored string
	_, _, err := e.survey(ctx, func(r *Record) error {
		p := r.last(hasName(name))
		switch {
		case stored != "" && r.stored(stored) == nil && !slices.Contains(r.Stray, stored):
			return nil
		case slices.Contains(r.Stray, name):
			stored = name
			return r.discardStray(name, force)
		case p == nil:
			return r.lacks("no point " + oneLine(name))
		case p.Stored == r.Promotion.From:
			return api.Errorf(api.Busy, "point %s is being promoted", name)
		case r.pinned(p) && !force:
			return api.Errorf(api.Refused, "point %s is pinned", name).
				WithForceHint("see why with lunarctl replica show %s, or use --force", r.Name)
		case !force && !r.covered(p):
			return api.Errorf(api.Refused, "point %s may have data that no other point at this site has", name).
				WithForceHint("inspect it with lunarctl replica test %s --point %s, or use --force", r.Name, name)
		}
		stored = p.Stored
		r.discard(stored)
		r.ring()
		return nil
	})
	if err != nil {
		return err
	}
	return e.Volume.Drop(ctx, stored)
}

func (r *Record) discardStray(stored string, force bool) error {
	if !force {
		return api.Errorf(api.Refused, "point %s has no manifest, and may have data that no other point has", stored).
			WithForceHint("--force deletes it anyway")
	}
	r.Stray = slices.DeleteFunc(r.Stray, func(name string) bool { return name == stored })
	r.discard(stored)
	return nil
}
