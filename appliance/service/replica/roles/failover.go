package roles

import (
	"context"
	"fmt"
	"time"

	"lunar/appliance/api"
)

// A planned failover asks the other site this often, and gives up when that has been in trouble for so long.
const (
	askEvery = 500 * time.Millisecond
	patience = time.Minute
)

// tellLimit bounds a greeting that a failover can do without.
const tellLimit = 10 * time.Second

// checkFailover refuses options that contradict each other.
func checkFailover(req api.FailoverReplica) error {
	if req.Point != "" && !req.Unplanned {
		return api.Errorf(api.Invalid, "a planned failover always uses the primary's latest data").
			WithHint("to choose a point, add --unplanned")
	}
	if req.NewIdentity && !req.Unplanned {
		return api.Errorf(api.Invalid, "a planned failover keeps the identities of the disks").
			WithHint("--new-identity needs --unplanned")
	}
	if req.Unverified && !req.Unplanned {
		return api.Errorf(api.Invalid, "a planned failover never uses an unverified point").
			WithHint("--unverified needs --unplanned")
	}
	if req.NewIdentity && req.KeepIdentity {
		return api.Errorf(api.Invalid, "the disks cannot both keep their identities and get new ones").
			WithHint("choose --new-identity or --keep-identity").WithReason(api.NeedsIdentity)
	}
	return nil
}

// Failover makes this site the primary. A stale site keeps its images; a standby makes them from a point.
func (e *Engine) Failover(ctx context.Context, req api.FailoverReplica) error {
	if err := checkFailover(req); err != nil {
		return err
	}
	undecided := req.Unplanned && !req.NewIdentity && !req.KeepIdentity && !e.peerHasStopped(ctx)
	r, _, err := e.survey(ctx, func(r *Record) error { return r.failOverInPlace(req, undecided, e.Clock) })
	if err == nil && r.Role == standby {
		r, err = e.beginPromotion(ctx, r, req, undecided)
	}
	if err != nil || r.Role == primary {
		return err
	}
	promotion := r.Promotion
	err = e.await(ctx, func(r *Record) (bool, error) {
		if r.Promotion != promotion && r.Head.Term != promotion.Term {
			return false, errOvertaken
		}
		return r.Promotion != promotion, nil
	})
	if err == nil && !req.Unplanned {
		// Until the other site knows the new term, a failover there would choose the same number.
		ctx, cancel := context.WithTimeout(ctx, tellLimit)
		defer cancel()
		_, _, _ = e.greet(ctx, e.Peer.Hello) // or the loop does
	}
	return err
}

// peerHasStopped reports whether the other site confirms that it serves none of the disks. A stale site still serves
// its sessions. A standby of an earlier term, such as a rebuilt site, cannot speak for the last primary.
func (e *Engine) peerHasStopped(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, tellLimit)
	defer cancel()
	r, g, err := e.greet(ctx, e.Peer.Hello)
	return err == nil && g.Role == standby && g.Head.Number >= r.Head.Number
}

// askForIdentityChoice refuses an unplanned failover after which both sites may serve disks of the same identity.
func (r *Record) askForIdentityChoice() error {
	renew := "--new-identity"
	if r.Role == stale {
		renew = "after lunarctl replica release " + r.Name + ", a failover with --new-identity"
	}
	return api.Errorf(api.Refused, "site %s has not confirmed that it has stopped serving the disks, so you must "+
		"choose their identities; nothing was changed", r.Site).
		WithHint("%s gives the disks new WWIDs, so that no host can confuse the sites, but you must update whatever "+
			"names a disk by its WWID; --keep-identity keeps the WWIDs, but a host that reaches both sites can then "+
			"write to either and corrupt its data, so first remove site %s's portals from every host", renew, r.Site).
		WithReason(api.NeedsIdentity)
}

// failOverInPlace does what a failover means for a site that is no standby. undecided means that the failover needs a
// choice of identities, and has none.
func (r *Record) failOverInPlace(req api.FailoverReplica, undecided bool, c Clock) error {
	from := r.stored(r.Promotion.From)
	switch {
	case r.Role == standby:
	case r.Role == releasing || r.Promotion.Aborted:
		return r.wrongRole("wait until it is a standby; see lunarctl replica show %s")
	case req.NewIdentity && !r.Promotion.NewIdentity && r.Role != primary:
		return r.wrongRole("for new identities, first make it a standby: lunarctl replica release %s")
	case req.KeepIdentity && r.Role == promoting && r.Promotion.NewIdentity:
		return r.wrongRole("to keep the identities, first cancel the failover: lunarctl replica release %s")
	case r.Role == stale && undecided && req.Point == "":
		return r.askForIdentityChoice()
	case r.Role == stale && req.Unplanned && req.Point == "":
		r.lead(c.Random(), r.Head, r.Past)
		r.Takeover = Takeover{Term: r.Head.Term, At: c.Now()}
	case r.Role == promoting && (req.Point == "" || from != nil && req.Point == from.Name()):
		r.Promotion.Unverified = r.Promotion.Unverified || req.Unverified
		r.ring()
	case req.Point != "":
		return r.wrongRole("to fail over to a point, first make it a standby: lunarctl replica release %s")
	case r.Role == stale:
		return r.wrongRole("to continue with its current images: lunarctl replica failover %s --unplanned")
	default:
		return r.wrongRole("run lunarctl replica failover %s at the site that should take over")
	}
	return nil
}

func (e *Engine) beginPromotion(
	ctx context.Context, r *Record, req api.FailoverReplica, undecided bool,
) (*Record, error) {
	p, err := r.choose(req)
	if err == nil {
		err = e.Volume.CheckPromote(ctx, p)
	}
	if err == nil && undecided {
		err = r.askForIdentityChoice()
	}
	if err == nil && !req.Unplanned {
		if p, err = e.takeOver(ctx, r); err == nil {
			err = e.Volume.CheckPromote(ctx, p)
		}
	}
	if err != nil {
		return nil, err
	}
	term := e.Clock.Random()
	return e.update(ctx, func(r *Record) error {
		if r.Promotion.Term == term || r.Head.Term == term {
			return nil
		}
		from, err := r.choose(req) // a newer one may have arrived
		if err != nil {
			return err
		}
		if r.Role != standby || !req.Unplanned && !(from.Stored == p.Stored && sameTerm(p.ReplicaMark, r.Head)) {
			return errOvertaken
		}
		r.become(promoting)
		r.Promotion.From, r.Promotion.Term = from.Stored, term
		r.Promotion.Unplanned = req.Unplanned && !req.NewIdentity
		r.Promotion.NewIdentity = req.NewIdentity
		r.Promotion.Unverified = req.Unverified
		return nil
	})
}

// choose returns the point for a failover. It passes over a broken one only on request, since that loses more than
// the status may have said.
func (r *Record) choose(req api.FailoverReplica) (Point, error) {
	p, err := r.find(req.Point, req.Unverified)
	if newer := r.newerUnverified(); err == nil && req.Unplanned && req.Point == "" && !req.Unverified && newer != nil {
		return p, api.Errorf(api.Refused, "point %s is unverified, and newer than the intact point %s",
			newer.Name(), p.Name()).
			WithHint("choose: lunarctl replica failover %s --unplanned --unverified; or: lunarctl replica failover "+
				"%[1]s --unplanned --point %s", r.Name, p.Name())
	}
	newest := r.last(r.current)
	if err == nil && req.Unplanned && req.Point == "" && newest.Broken && !newest.Unverified {
		return p, api.Errorf(api.Refused, "the newest point, %s, is damaged or currently unreadable", newest.Name()).
			WithHint("try again, or: lunarctl replica failover %s --unplanned --point %s", r.Name, p.Name())
	}
	hasImages := func(q *Point) bool { return r.current(q) && q.Images > 0 }
	if last := r.lastWhole(hasImages); err == nil && req.Unplanned && req.Point == "" && p.Images == 0 && last != nil {
		return p, api.Errorf(api.Refused, "the newest point, %s, has no images", p.Name()).
			WithHint("lunarctl replica failover %s --unplanned --point %s", r.Name, last.Name())
	}
	return p, err
}

// takeOver asks the primary to release its images, and returns their final point when it is here.
func (e *Engine) takeOver(ctx context.Context, r *Record) (Point, error) {
	if r.Paused && r.final() == nil {
		return Point{}, api.Errorf(api.Invalid, "replica %s is paused at this site", r.Name).
			WithHint("lunarctl replica resume %s", r.Name)
	}
	if _, _, err := e.greet(ctx, e.Peer.Hello); err != nil {
		return Point{}, r.notPlanned(api.CodeOf(err), err.Error())
	}
	if err := e.catchUpWithPrimary(ctx); err != nil {
		return Point{}, err
	}
	for ask, wasWell := e.Peer.Yield, e.Clock.Now(); ; {
		now, g, err := e.greet(ctx, ask)
		if err == nil {
			ask = e.Peer.Hello // if somebody makes it the primary again, it stays so
		}
		switch {
		case err != nil && api.CodeOf(err) != api.Unavailable && api.CodeOf(err) != api.Failed:
			return Point{}, err
		case err != nil:
		case now.Role != standby:
			return Point{}, errOvertaken
		case !sameTerm(g.Head, now.Head) || g.Role != standby && g.Role != releasing:
			why := fmt.Sprintf("site %s is %s, and cannot hand over to this site", r.Site, g.Role)
			return Point{}, r.notPlanned(api.Invalid, why)
		case g.Role == standby && now.final() != nil:
			return *now.final(), nil
		case g.Role == standby && !g.Final:
			return Point{}, r.notPlanned(api.Invalid, "neither site has the last writes of the primary")
		case g.Problem != "":
			err = api.Errorf(api.Unavailable, "site %s: %s", r.Site, now.PeerProblem)
		default:
			wasWell = e.Clock.Now()
		}
		if err != nil && e.Clock.Now().Sub(wasWell) > patience {
			return Point{}, api.Errorf(api.CodeOf(err), "the primary's last writes have not arrived: %v", err).
				WithHint("the primary may have stopped; run lunarctl replica failover %s again at either site", r.Name)
		}
		if err := e.Clock.Sleep(ctx, askEvery); err != nil {
			return Point{}, err
		}
	}
}

func (r *Record) notPlanned(code api.Code, why string) error {
	return api.Errorf(code, "no planned failover is possible: %s", why).
		WithHint("to fail over without site %s: lunarctl replica failover %s --unplanned", r.Site, r.Name)
}
