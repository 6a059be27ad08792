package roles

import (
	"context"

	"lunar/appliance/api"
)

// hear heeds the greeting with which a call of the other site begins.
func (e *Engine) hear(ctx context.Context, g Greeting) (*Record, error) {
	if err := g.Check(); err != nil {
		return nil, err
	}
	r, _, err := e.survey(ctx, func(r *Record) error {
		r.meet(g, e.Clock)
		return nil
	})
	return r, err
}

// Hello answers a greeting.
func (e *Engine) Hello(ctx context.Context, g Greeting) (Greeting, error) {
	r, err := e.hear(ctx, g)
	if err == nil && g.Prepare {
		r, err = e.prepareHandover(ctx, r, g)
	}
	if err != nil {
		return Greeting{}, err
	}
	return r.greeting(), nil
}

// Offer opens a session for a point, which ends any earlier one.
func (e *Engine) Offer(ctx context.Context, o Offer) (Welcome, error) {
	if err := o.Check(); err != nil {
		return Welcome{}, err
	}
	if _, err := e.hear(ctx, o.From); err != nil {
		return Welcome{}, err
	}
	r, err := e.update(ctx, func(r *Record) error {
		if err := r.admit(o.Point); err != nil {
			return err
		}
		r.share(o.From.Points, e.Clock.Now())
		r.begin(Point{ReplicaMark: o.Point, Final: o.Final}, e.Clock)
		return r.checkRoom()
	})
	if err != nil {
		return Welcome{}, err
	}
	w, base := Welcome{Session: r.Making.Stored}, r.stored(r.Shared)
	if base != nil && (base.Serial < r.Mismatched || base.Serial == r.Mismatched && len(r.Suspect) == 0) {
		base = nil // nothing says any more which of its images differ
	}
	if base != nil {
		w.Base = base.Name()
	}
	if w.Plan, err = e.Volume.Receive(ctx, r.Making, base, o.Manifest); err != nil {
		e.giveUp(ctx, r.Making)
		return Welcome{}, err
	}
	return w, nil
}

// AwaitsFinal reports whether the point that is being received is a final one, or goes before one: a standby
// sends only what it has released.
func (r *Record) AwaitsFinal() bool {
	return r.Making.Final || r.PeerRole == standby || r.PeerCatchingUp
}

// admit says why this site does not receive the point.
func (r *Record) admit(p Mark) error {
	var why string
	switch {
	case r.Role != standby:
		why = "is " + r.Role
	case !sameTerm(p, r.Head) || r.leads():
		why = "follows another primary"
	case !reaches(p, r.Head):
		why = "has already had a later point"
	case r.lastWhole(hasName(p.Name())) != nil:
		why = "already has it"
	case r.Paused:
		return api.Errorf(api.Unavailable, "replica %s is paused at the standby", r.Name).
			WithHint("run there: lunarctl replica resume %s", r.Name)
	default:
		return nil
	}
	return api.Errorf(api.Unavailable, "point %s is not accepted: replica %s %s", p.Name(), r.Name, why)
}

// Commit makes the point that a session has received. Its answer acknowledges the point.
func (e *Engine) Commit(ctx context.Context, c Commit) (Greeting, error) {
	if err := c.Check(); err != nil {
		return Greeting{}, err
	}
	r, err := e.look(ctx)
	if err != nil {
		return Greeting{}, err
	}
	if r.stored(c.Session) != nil {
		return r.greeting(), nil
	}
	p := r.Making
	if p.Stored != c.Session || p.Local {
		return Greeting{}, errOvertaken
	}
	p.Taken, p.Arrived, p.ReplicaTraffic = p.Taken.Add(-c.Age), e.Clock.Now(), c.Traffic
	if p, err = e.Volume.Seal(ctx, p); err != nil {
		return Greeting{}, err
	}
	if r, err = e.commit(ctx, p); err != nil {
		return Greeting{}, err
	}
	return r.greeting(), nil
}

// Yield makes a primary begin to give its images up for a standby of its term, unless they are in use.
// A site in another role only answers.
func (e *Engine) Yield(ctx context.Context, g Greeting) (Greeting, error) {
	r, err := e.hear(ctx, g)
	if err == nil && r.Role == primary {
		r, err = e.beginRelease(ctx, false, func(r *Record) error {
			if r.Role != primary || g.Role != standby || !sameTerm(g.Head, r.Head) {
				return errOvertaken
			}
			return nil
		})
	}
	if err != nil {
		return Greeting{}, err
	}
	return r.greeting(), nil
}
