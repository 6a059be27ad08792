package elections

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"lunar/appliance/cluster/store"
)

// These bound the number of concurrent campaigns, their duration and their rate.
const (
	maxCampaigns    = 8
	campaignTimeout = 10 * time.Second
	campaignPause   = 100 * time.Millisecond
)

// Callbacks report the results of elections. Run calls them one at a time; they must not block.
type Callbacks struct {
	// Won starts a term. The caller fences, mounts and opens, and ends it by Release or Abandon.
	Won func(t *Term)
	// Leave requests a handover. It is called again if the successor or the reason changes.
	Leave func(t *Term, next, reason string)
	// Stay withdraws the last request of Leave, whose reason has ceased. It may be nil.
	Stay func(t *Term)
	// Over reports that the term was ended from outside. The volume must not be touched.
	Over func(t *Term, reason string)
	// Changed delivers the first view and then the latest one after each change.
	Changed func(v *View)
	// Hears reports whether the heartbeats of a node's daemon arrive; see returnWait. It may be nil.
	Hears func(node string) bool
}

// electionLoop does the I/O for campaignPlanner, on the goroutine that called Run. Other goroutines
// reach it through the channels latest, finished and wake.
type electionLoop struct {
	c         *Coordinators
	callbacks Callbacks
	planner   *campaignPlanner
	latest    chan *View
	finished  chan campaignResult
	wake      chan struct{}
	busy      map[string]bool // volumes for which a campaign is under way
	terms     map[string]*ownTerm
	wg        sync.WaitGroup

	unanswered   map[string]bool // volumes with a campaign of unknown outcome since their last term
	nextAdoption time.Duration   // the earliest time to campaign for unconfirmedWins
}

type campaignResult struct {
	volume string
	term   *Term
	err    error
}

// ownTerm is a term of this node with the last handover request passed to Callbacks.Leave.
type ownTerm struct {
	*Term
	next, reason string
}

// Run takes part in every election for which this node is eligible, until ctx ends. The caller must
// release the terms that it still holds then.
func (c *Coordinators) Run(ctx context.Context, d Callbacks) error {
	r := c.newLoop(d)
	ctx, cancel := context.WithCancel(ctx)
	watched := make(chan error, 1)
	go func() { watched <- c.Watch(ctx, r.deliver) }()
	r.wg.Go(func() { c.watchRenewals(ctx) })
	err := r.loop(ctx, watched)
	cancel()
	r.drain() //nolint:contextcheck // its context has ended
	return err
}

func (c *Coordinators) newLoop(d Callbacks) *electionLoop {
	return &electionLoop{c: c, callbacks: d, planner: newCampaignPlanner(c.db.kv.Node), latest: make(chan *View, 1),
		finished: make(chan campaignResult), wake: make(chan struct{}, 1), busy: map[string]bool{},
		unanswered: map[string]bool{}, terms: map[string]*ownTerm{}}
}

// deliver passes a view to the loop, replacing one that the loop has not read yet.
func (r *electionLoop) deliver(v *View) {
	select {
	case <-r.latest:
	default:
	}
	r.latest <- v
}

func (r *electionLoop) wakeUp() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

func (r *electionLoop) loop(ctx context.Context, watched chan error) error {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	var view *View
	for {
		var lost <-chan struct{}
		if l := r.c.session.current(); l != nil {
			lost = l.lost
		}
		select {
		case err := <-watched:
			return err
		case view = <-r.latest:
			r.callbacks.Changed(view)
		case done := <-r.finished:
			r.finish(ctx, done)
		case <-r.wake:
		case <-lost:
		case <-timer.C:
		}
		if view == nil || ctx.Err() != nil {
			continue
		}
		if again := r.step(ctx, view); again > 0 {
			timer.Reset(again)
		}
	}
}

// drain waits for running campaigns and releases the terms that they win.
func (r *electionLoop) drain() {
	go func() {
		r.wg.Wait()
		close(r.finished)
	}()
	for done := range r.finished {
		if done.term == nil {
			continue
		}
		ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
		if err := done.term.Release(ctx, ""); err != nil {
			r.c.log.Warn("coordinators: cannot release a role won during shutdown; it expires with the session",
				"volume", done.volume, "reason", err)
		}
		cancel()
	}
}

// step acts on the view. It returns the delay until the next step, or 0 to wait for an event.
func (r *electionLoop) step(ctx context.Context, v *View) time.Duration {
	now := time.Duration(Boottime())
	for volume, t := range r.terms {
		r.checkTerm(v, volume, t, now)
	}
	l := r.c.session.current()
	if l == nil || v.Nodes[r.c.db.kv.Node].Session != l.revision {
		return campaignPause // a new session is being established
	}
	if r.awaitsReturn(v, l, now) {
		return campaignPause
	}
	campaigns, again := r.planner.plan(v, now, func(volume string) bool { return r.busy[volume] || r.terms[volume] != nil })
	if unconfirmed := r.unconfirmedWins(v, v.Nodes[r.c.db.kv.Node].Incarnation); len(unconfirmed) > 0 {
		if now >= r.nextAdoption {
			campaigns, r.nextAdoption = append(campaigns, unconfirmed...), now+campaignPause
		}
		again = r.nextAdoption
	}
	for _, volume := range campaigns {
		if len(r.busy) >= maxCampaigns {
			break // step runs again when a campaign finishes
		}
		r.campaign(ctx, volume)
	}
	return max(again-now, 0)
}

// unconfirmedWins lists the volumes that this incarnation has won by a campaign whose answer was
// lost. Another campaign adopts such a term; without one, nobody would coordinate the volume.
func (r *electionLoop) unconfirmedWins(v *View, incarnation uint64) (volumes []string) {
	for volume := range r.unanswered {
		a := v.Assignments[volume]
		if !r.busy[volume] && a.heldBy(r.c.db.kv.Node, incarnation) && a.Coordinator.State == StateElected {
			volumes = append(volumes, volume)
		}
	}
	return volumes
}

// checkTerm calls back if the term has ended or has to be handed over.
func (r *electionLoop) checkTerm(v *View, volume string, t *ownTerm, now time.Duration) {
	if t.opened.Load() {
		r.planner.opened(volume)
	}
	assigned := v.Assignments[volume]
	if reason, over := t.overIn(v, &assigned); over {
		delete(r.terms, volume)
		if !t.opened.Load() || assigned.Released != t.Epoch {
			r.planner.failed(volume, now)
		}
		if !t.leaving.Load() {
			r.callbacks.Over(t.Term, reason)
		}
		return
	}
	if assigned.Term != t.key || t.leaving.Load() {
		return
	}
	next, reason, ok := v.mustHandOver(r.c.db.kv.Node, assigned)
	if next == t.next && reason == t.reason {
		return
	}
	t.next, t.reason = next, reason
	if ok {
		r.callbacks.Leave(t.Term, next, reason)
	} else if r.callbacks.Stay != nil {
		r.callbacks.Stay(t.Term)
	}
}

// overIn reports whether the term's session is lost or the view shows that the term has ended.
func (t *Term) overIn(v *View, assigned *Assignment) (reason string, over bool) {
	select {
	case <-t.inc.lost:
		return ErrSessionLost.Error(), true
	default:
	}
	if v.Revision < t.key || assigned.Term == t.key {
		return "", false
	}
	if assigned.Reason != "" {
		return assigned.Reason, true
	}
	return "its coordinator role was revoked", true
}

func (r *electionLoop) campaign(ctx context.Context, volume string) {
	r.busy[volume] = true
	r.wg.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, campaignTimeout)
		defer cancel()
		t, err := r.c.Campaign(ctx, volume)
		r.finished <- campaignResult{volume, t, err}
	})
}

func (r *electionLoop) finish(ctx context.Context, done campaignResult) {
	delete(r.busy, done.volume)
	now := time.Duration(Boottime())
	if errors.Is(done.err, store.ErrUnavailable) {
		r.unanswered[done.volume] = true
	}
	switch {
	case done.err == nil:
		delete(r.unanswered, done.volume)
		done.term.wake = r.wakeUp
		r.terms[done.volume] = &ownTerm{Term: done.term}
		r.callbacks.Won(done.term)
	case errors.Is(done.err, store.ErrInUse), errors.Is(done.err, ErrSessionLost), errors.Is(done.err, store.ErrUnavailable):
		r.planner.pause(done.volume, now)
		r.c.log.LogAttrs(ctx, slog.LevelDebug, "coordinators: campaign", slog.String("volume", done.volume), slog.Any("reason", done.err))
	default:
		r.planner.failed(done.volume, now)
		r.c.log.Warn("coordinators: election failed", "volume", done.volume, "reason", done.err)
	}
}
