package roles

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/appliance/api"
)

// Pauses of the loop.
const (
	helloEvery  = 30 * time.Second
	joinEvery   = time.Minute // between points, while the link is idle and a new image is incomplete
	retryAfter  = 5 * time.Second
	retrySlowly = time.Minute // after a refusal; and after a failed point, whose hooks freeze guests
)

// Step does what is due, and says when to call it again unless Bell or a setting changes before. A failure is
// also stored as the replica's Problem.
func (e *Engine) Step(ctx context.Context) (time.Duration, error) {
	before, err := e.Store.Load(ctx)
	if err != nil {
		return retryAfter, err
	}
	wait, failure := e.step(ctx)
	if ctx.Err() != nil {
		return retryAfter, ctx.Err()
	}
	r, err := e.update(ctx, func(r *Record) error {
		switch {
		case r.Bell != before.Bell: // whoever has rung waits for the result of the next step
		case failure == nil:
			r.Problem, r.ProblemCode = "", ""
		default:
			r.Problem, r.ProblemCode = oneLine(failure.Error()), string(api.CodeOf(failure))
		}
		return nil
	})
	if err != nil {
		return retryAfter, errors.Join(failure, err)
	}
	if r.Bell != before.Bell {
		wait = 0
	}
	return wait, failure
}

// ClearProblem is for a long transfer that gets on: the failure of the step before it is over.
func (e *Engine) ClearProblem(ctx context.Context) error {
	_, err := e.update(ctx, func(r *Record) error {
		r.Problem, r.ProblemCode = "", ""
		return nil
	})
	return err
}

func (e *Engine) step(ctx context.Context) (time.Duration, error) {
	r, found, err := e.survey(ctx, func(r *Record) error {
		r.expire(e.Clock.Now())
		r.reclaim(e.pressure(ctx, r), false, e.Clock.Now())
		r.planVerification(e.Clock.Now())
		return nil
	})
	if err != nil {
		return retryAfter, err
	}
	if err := r.CheckHome(); err != nil {
		return retrySlowly, err
	}
	// Garbage goes first, since the rest may need its space.
	dropErr := e.dropGarbage(ctx, r, found)
	switch r.Role {
	case releasing:
		return retryAfter, e.finishRelease(ctx, r)
	case promoting:
		return retryAfter, e.finishPromotion(ctx, r)
	}
	var takeErr error
	if due, ok := r.nextPoint(e.Clock.Now()); ok && due <= 0 {
		takeErr = e.take(ctx)
	}
	awaited := r.final() != nil // by a planned failover
	r, sent, sendErr := e.send(ctx)
	if sendErr == nil && r.Role == primary {
		dropErr = cmp.Or(e.Reclaim(ctx), dropErr)
	}
	if errors.Join(takeErr, sendErr) == nil && !r.Verifying.Began.IsZero() {
		var urgent bool
		urgent, sendErr = e.verifySlice(ctx)
		sent = sent || urgent
	}
	wait := helloEvery
	switch {
	case takeErr != nil, sendErr != nil && !mayPass(sendErr) && !awaited:
		wait = retrySlowly
	case sendErr != nil:
		wait = retryAfter
	case sent:
		wait = 0
	default:
		if due, ok := r.nextPoint(e.Clock.Now()); ok {
			wait = min(wait, max(due, time.Second))
		}
	}
	return wait, errors.Join(takeErr, sendErr, dropErr)
}

// dropGarbage returns the first failure.
func (e *Engine) dropGarbage(ctx context.Context, r *Record, found map[string]Condition) (failure error) {
	for _, name := range r.Garbage {
		if found[name] == 0 {
			continue
		}
		if err := e.Volume.Drop(ctx, name); err != nil && failure == nil {
			failure = fmt.Errorf("an old point cannot be deleted: %w", err)
		}
	}
	return failure
}

// nextPoint says how soon a point is due, if ever.
func (r *Record) nextPoint(now time.Time) (due time.Duration, ok bool) {
	newest := r.lastWhole(r.own)
	switch {
	case !r.hasImages():
		return 0, false
	case r.Wanted > 0 && (newest == nil || newest.Serial < r.Wanted):
		return 0, true
	case newest == nil && len(r.Past) > 0: // only a point tells a restored database of the promotion
		return 0, true
	case r.Role == stale || r.Paused:
		return 0, false
	case newest == nil:
		return 0, true
	case newest.Joining > 0 && newest.Stored == r.Shared:
		return min(r.Every, joinEvery) - age(newest, now), true
	}
	return r.Every - age(newest, now), true
}

func (e *Engine) take(ctx context.Context) error {
	r, err := e.update(ctx, func(r *Record) error {
		if !r.hasImages() {
			return errOvertaken
		}
		r.beginOwn(false, e.Clock)
		return r.checkRoom()
	})
	if err == nil {
		var p Point
		if p, err = e.Volume.Take(ctx, r.Making); err != nil {
			e.giveUp(ctx, r.Making)
			return fmt.Errorf("no point was taken: %w", err)
		}
		_, err = e.commit(ctx, p)
	}
	if errors.Is(err, errOvertaken) {
		return nil
	}
	return err
}

func (e *Engine) finishRelease(ctx context.Context, r *Record) error {
	p, err := e.Volume.Release(ctx, r.Making)
	if err == nil {
		_, err = e.commit(ctx, p)
	}
	return err
}

func (e *Engine) finishPromotion(ctx context.Context, r *Record) error {
	promotion, from := r.Promotion, r.stored(r.Promotion.From)
	if promotion.Aborted {
		return e.finishAbort(ctx, promotion)
	}
	if from == nil {
		return api.Errorf(api.Failed, "the point to be promoted no longer exists")
	}
	accepted := *from
	accepted.Unverified = promotion.Unverified
	if err := e.Volume.Promote(ctx, accepted, promotion.Term); err != nil {
		return err
	}
	_, err := e.update(ctx, func(r *Record) error {
		if r.Promotion == promotion {
			r.lead(promotion.Term, from.ReplicaMark, from.Past)
			if promotion.Unplanned {
				r.Takeover = Takeover{Term: promotion.Term, At: e.Clock.Now()}
			}
		}
		return nil
	})
	return err
}
