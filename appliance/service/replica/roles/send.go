package roles

import (
	"context"
	"encoding/json"
	"math"
	"slices"

	"lunar/appliance/api"
)

// greet makes a call that exchanges greetings, and returns the record after the answer was heeded.
func (e *Engine) greet(
	ctx context.Context, call func(context.Context, Greeting) (Greeting, error),
) (*Record, Greeting, error) {
	mine, err := e.Store.Load(ctx)
	if err != nil {
		return nil, Greeting{}, err
	}
	g, err := call(ctx, mine.greeting())
	if err == nil {
		err = g.Check()
	}
	if err != nil {
		return nil, Greeting{}, err
	}
	r, err := e.update(ctx, func(r *Record) error {
		r.PeerNumber = 0 // an answer is no echo of long ago, and may undo a lie
		r.meet(g, e.Clock)
		return nil
	})
	return r, g, err
}

// send greets the other site, and sends it a point if it lacks one.
func (e *Engine) send(ctx context.Context) (r *Record, sent bool, err error) {
	r, g, err := e.greet(ctx, e.Peer.Hello)
	switch {
	case err != nil:
		return nil, false, err
	case r.Role == primary && g.Role != standby:
		return nil, false, api.Errorf(api.Unavailable, "site %s cannot receive points, because it is %s",
			r.Site, g.Role).
			WithHint("to make it the standby, run there: lunarctl replica release %s", r.Name)
	case r.Displaced != "" && r.Role == standby && r.leads() && g.Role == standby && !g.Final:
		return nil, false, api.Errorf(api.Refused, "%s, and does not send its last point", r.Displaced).
			WithHint("run at the adopting site: lunarctl replica failover %s", r.Name)
	case r.toSend(g) == nil:
		return r, false, nil
	}
	r, err = e.update(ctx, func(r *Record) error {
		p := r.toSend(g)
		if p == nil {
			return errOvertaken
		}
		r.Sending = p.Stored
		if !reaches(r.Offered, p.ReplicaMark) {
			r.Offered = p.ReplicaMark
		}
		return nil
	})
	if err != nil {
		return nil, false, err
	}
	if err = e.deliver(ctx, r, *r.stored(r.Sending)); err != nil && !mayPass(err) {
		// The fault may lie with this point, so it must not hold later ones up.
		_, _ = e.update(ctx, func(r *Record) error {
			r.Sending = ""
			return nil
		})
	}
	return r, err == nil, err
}

// mayPass reports whether the same call may succeed without anybody's help.
func mayPass(err error) bool {
	refusals := []api.Code{api.Invalid, api.Exists, api.Refused, api.Full, api.Forbidden, api.TooLarge}
	return !slices.Contains(refusals, api.CodeOf(err))
}

// sends reports whether this site sends its points now. No pause holds a final point back.
func (r *Record) sends() bool {
	if r.Role != primary {
		return r.Role == standby && r.leads() && r.Displaced == ""
	}
	return !r.Paused || r.AwaitsWanted()
}

// toSend returns the point whose transfer has begun, or else the newest, if the other site can use it.
func (r *Record) toSend(g Greeting) *Point {
	if !r.sends() || g.Role != standby || !sameTerm(g.Head, r.Head) {
		return nil
	}
	for _, p := range []*Point{r.stored(r.Sending), r.lastWhole(r.own)} {
		if p != nil && !p.Broken && reaches(p.ReplicaMark, g.Head) && !slices.Contains(g.Points, p.Name()) {
			return p
		}
	}
	return nil
}

func (e *Engine) deliver(ctx context.Context, r *Record, p Point) error {
	manifest, err := e.Volume.Manifest(ctx, p)
	if err != nil {
		return err
	}
	var commit Commit
	for before := math.MaxInt; ; {
		left, err := e.deliverRound(ctx, r, p, manifest, &commit)
		switch {
		case err != nil:
			return err
		case left == 0:
			return e.conclude(ctx, p, commit)
		case left >= before:
			return api.Errorf(api.Unavailable, "the transfer was interrupted and will resume")
		}
		before = left
		now, err := e.Store.Load(ctx)
		if err != nil {
			return err
		}
		r = &now
		if !r.sends() || r.Sending != p.Stored {
			return errOvertaken
		}
	}
}

// deliverRound offers p, and sends what the other site asks for. It returns the number of rounds that are left.
func (e *Engine) deliverRound(
	ctx context.Context, r *Record, p Point, manifest json.RawMessage, commit *Commit,
) (int, error) {
	w, err := e.Peer.Offer(ctx, Offer{From: r.greeting(), Point: p.ReplicaMark, Final: p.Final, Manifest: manifest})
	if err != nil {
		return 0, err
	}
	commit.Session, commit.Age = w.Session, age(&p, e.Clock.Now())
	base := r.lastWhole(hasName(w.Base))
	if base == nil && w.Base != "" {
		return 0, malformed("an unknown base")
	}
	if err := w.Check(); err != nil {
		return 0, err
	}
	if base != nil && base.Serial <= r.Mismatched {
		base = nil
	}
	traffic, left, err := e.Peer.Transfer(ctx, p, base, w)
	commit.Traffic.Changed += traffic.Changed
	commit.Traffic.Sent += traffic.Sent
	commit.Traffic.Wire += traffic.Wire
	return left, err
}

// conclude has the other site commit p. It stores the traffic first, since a greeting may tell of the point before
// the answer does.
func (e *Engine) conclude(ctx context.Context, p Point, commit Commit) error {
	_, err := e.update(ctx, func(r *Record) error {
		if sent := r.stored(p.Stored); sent != nil {
			sent.ReplicaTraffic = commit.Traffic
		}
		return nil
	})
	if err != nil {
		return err
	}
	g, err := e.Peer.Commit(ctx, commit)
	if err != nil {
		return err
	}
	if g.Check() != nil || !slices.Contains(g.Points, p.Name()) {
		return malformed("no acknowledgment of the point")
	}
	_, err = e.update(ctx, func(r *Record) error {
		r.meet(g, e.Clock)
		return nil
	})
	return err
}
