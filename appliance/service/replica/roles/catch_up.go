package roles

import (
	"cmp"
	"context"

	"lunar/appliance/api"
)

// A planned failover first transfers an ordinary point, while the primary still serves the disks. A full standby, a
// slow link or a conflict then causes no outage, and the final point has little to add.

// AwaitsWanted reports whether a requested point has yet to arrive at the standby.
func (r *Record) AwaitsWanted() bool { return r.Wanted > 0 && !r.hasShared(r.Wanted) }

// hasShared reports whether the standby has a point of at least that Serial.
func (r *Record) hasShared(serial int64) bool {
	p := r.stored(r.Shared)
	return p != nil && p.Serial >= serial
}

func (r *Record) catchingUp() bool {
	return r.Role == primary && r.CatchUp > 0 && r.Wanted >= r.CatchUp && !r.hasShared(r.CatchUp)
}

// prepareHandover makes a primary send a point. It refuses while the images are in use, so a standby cannot make hooks
// freeze running guests.
func (e *Engine) prepareHandover(ctx context.Context, r *Record, g Greeting) (*Record, error) {
	if r.Role != primary || g.Role != standby || !sameTerm(g.Head, r.Head) {
		return r, nil
	}
	if err := r.CheckHome(); err != nil {
		return nil, err
	}
	if err := e.Volume.CheckRelease(ctx); err != nil {
		return nil, err
	}
	return e.update(ctx, func(r *Record) error {
		if r.Role == primary {
			r.Wanted = r.Serial + 1
			r.CatchUp = r.Wanted
			r.ring()
		}
		return nil
	})
}

// catchUpWithPrimary returns when a new point has arrived and could be promoted. It returns at once if the other site
// is no primary.
func (e *Engine) catchUpWithPrimary(ctx context.Context) error {
	var asked Mark // the primary's Head when it has accepted the request
	ask := func(ctx context.Context, g Greeting) (Greeting, error) {
		g.Prepare = asked == Mark{}
		return e.Peer.Hello(ctx, g)
	}
	for lastProgress := e.Clock.Now(); ; {
		r, g, err := e.greet(ctx, ask)
		switch {
		case err != nil && api.CodeOf(err) != api.Unavailable && api.CodeOf(err) != api.Failed:
			return err
		case err != nil:
		case g.Role != primary || !g.CatchingUp && asked == Mark{}:
			return nil
		case !g.CatchingUp:
			if p := r.Newest(); p != nil && !reaches(asked, p.ReplicaMark) {
				return e.Volume.CheckPromote(ctx, *p)
			}
			return errOvertaken
		case g.Problem != "":
			err = api.Errorf(api.Unavailable, "site %s: %s", r.Site, r.PeerProblem)
		default:
			asked = cmp.Or(asked, g.Head)
			lastProgress = e.Clock.Now()
		}
		if err != nil && (g.Refused || e.Clock.Now().Sub(lastProgress) > patience) {
			return api.Errorf(api.CodeOf(err), "the failover has not started, because a point cannot be sent: %v", err).
				WithHint("the primary keeps its disks; remove the cause and try again")
		}
		if err := e.Clock.Sleep(ctx, askEvery); err != nil {
			return err
		}
	}
}
