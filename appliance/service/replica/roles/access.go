package roles

import (
	"context"
	"time"

	"lunar/appliance/api"
)

// Both sites of a replica give a disk the same identity, so a host that reaches both merges their paths into one
// device. This file decides what each site's nodes offer to hosts, so that such a host writes to one site only.
//
// Every node of a primary asks the other site for its Standing. Sites that reach each other leave no doubt: the
// site with the earlier term becomes stale and closes its LUNs, and the new primary opens its own afterwards.
//
// A primary that gets no answer cannot tell a dead standby from a partition, and has to go on serving. It lowers the
// priority of its paths contactLease after it sent the last question that was answered. A standby stops giving such
// answers when its promotion begins, and serves no sooner than takeoverWait after the promotion has ended. So the
// old primary's paths rank below the new primary's before those can be used. TestAccessSimulation checks that.
const (
	// AskEvery is the interval of a node's questions to the other site.
	AskEvery = 2 * time.Second
	// AskLimit bounds one question. A node that starts keeps asking for that long before it serves without an answer.
	AskLimit = 4 * time.Second

	contactLease = 10 * time.Second
	takeoverWait = contactLease + 2*time.Second

	// closeGrace is the time that the nodes of a site get to close their LUNs after its record has become stale.
	closeGrace = time.Second
)

// Standing is the part of a site's greeting that tells which site leads.
type Standing struct {
	Role string `json:"role"`
	Head Mark   `json:"head"`
}

// Standing returns what this site tells the other.
func (r *Record) Standing() Standing { return Standing{r.Role, r.Head} }

// Check refuses a Standing that no site would send.
func (s Standing) Check() error { return Greeting{Role: s.Role, Head: s.Head}.Check() }

// servesNobody reports whether a site keeps the images from its hosts until its next failover.
func (s Standing) servesNobody() bool { return s.Role == standby || s.Role == stale }

// supersededBy reports whether the other site's term makes this primary stale.
func (r *Record) supersededBy(head Mark) bool {
	return r.Role == primary && !sameTerm(head, r.Head) && head.Number >= r.Head.Number
}

// tookOver reports whether this primary has taken over without the other site, which may still serve the images.
func (r *Record) tookOver() bool { return r.Role == primary && r.Takeover.Term == r.Head.Term }

// NeedsHeeding reports whether Heed would change the record.
func (r *Record) NeedsHeeding(far Standing) bool { return r.supersededBy(far.Head) }

// Heed makes a primary stale if the other site has a later term. Unlike Hello it needs no volume, so a site that
// has lost its disk learns of a failover before the disk returns.
func (e *Engine) Heed(ctx context.Context, far Standing) (*Record, error) {
	return e.update(ctx, func(r *Record) error {
		if r.supersededBy(far.Head) {
			r.PeerNumber, r.PeerRole = max(r.PeerNumber, far.Head.Number), far.Role
			r.become(stale)
		}
		return nil
	})
}

// HeedAnswer draws the conclusions from the answer to a question that was sent when the record was asker.
func (e *Engine) HeedAnswer(ctx context.Context, asker *Record, far Standing) (err error) {
	switch {
	case asker.supersededBy(far.Head):
		_, err = e.Heed(ctx, far)
	case asker.tookOver() && far.servesNobody():
		if err = e.Clock.Sleep(ctx, closeGrace); err != nil {
			return err
		}
		_, err = e.update(ctx, func(r *Record) error {
			if r.Takeover.Term == asker.Head.Term {
				r.Takeover = Takeover{}
			}
			return nil
		})
	}
	return err
}

// Greet exchanges greetings with the other site. It is the question for a site that knows no Standing.
func (e *Engine) Greet(ctx context.Context) (Standing, error) {
	_, g, err := e.greet(ctx, e.Peer.Hello)
	return Standing{g.Role, g.Head}, err
}

// Contact is what one node remembers of its questions about one replica. It is not stored, so a node that starts
// has to ask anew, while a change of the coordinator changes nothing.
type Contact struct {
	since         time.Time // when the node has begun to wait for an answer
	admitted      bool      // the wait is over
	timedOut      bool      // it has lasted for AskLimit
	confirmedAt   time.Time // when the last question was sent whose answer has confirmed this site as the primary
	yieldedAt     time.Time // when the record was last seen in a role that confirms the other site as the primary
	confirmations int64     // of the record, as last seen
	superseded    string    // the term that an answer has ended, in case the record cannot be saved
}

// NewContact is for a replica that a node sees for the first time. One that appears while the node runs, and has
// never offered a point, was just created: no site can have taken it over.
func NewContact(r *Record, starting bool, now time.Time) Contact {
	c := Contact{since: now, confirmations: r.Confirmations}
	if !starting && r.Offered == (Mark{}) && len(r.Past) == 0 {
		c.admitted, c.confirmedAt = true, now
	}
	return c
}

// Observe follows the record. diskLost means that the site has no access to the replica's volume.
func (c *Contact) Observe(r *Record, diskLost bool, now time.Time) {
	switch {
	case r.Role != primary:
		c.admitted, c.confirmedAt = true, time.Time{}
		if r.Standing().servesNobody() {
			c.yieldedAt = now
		}
		if r.Role == promoting && !r.Promotion.Unplanned {
			c.confirmedAt = now // the other site has just released the images
		}
	case r.Confirmations != c.confirmations:
		c.admitted = true
	case diskLost && r.Strict && !c.InContact(now):
		c.admitted = false
	}
	c.confirmations = r.Confirmations
}

// Answered notes the answer to a question that was sent at the time asked, when the record was asker.
func (c *Contact) Answered(asker *Record, far Standing, asked, now time.Time) {
	switch {
	case asker.supersededBy(far.Head):
		c.superseded = asker.Head.Term
	case far.servesNobody():
		c.admitted, c.confirmedAt = true, asked
	default:
		c.Unanswered(asker, now)
	}
}

// Unanswered notes a question that has failed.
func (c *Contact) Unanswered(asker *Record, now time.Time) {
	c.timedOut = now.Sub(c.since) >= AskLimit
	c.admitted = c.admitted || c.timedOut && !asker.Strict
}

// InContact reports whether the other site has lately confirmed this site as the primary.
func (c *Contact) InContact(now time.Time) bool { return now.Sub(c.confirmedAt) < contactLease }

// Access returns what the node offers to hosts. It is empty for a standby, which has no images.
func (c *Contact) Access(r *Record, now time.Time) api.ReplicaAccess {
	switch {
	case r.Role == standby:
		return ""
	case r.Role == stale || r.Role == releasing || r.Role == primary && c.superseded == r.Head.Term:
		return api.ReplicaClosed
	case r.Role == promoting && r.Promotion.Unplanned:
		return api.ReplicaTakingOver
	case r.Role == promoting:
		return api.ReplicaServing
	case !c.admitted && c.timedOut:
		return api.ReplicaWaiting
	case !c.admitted:
		return api.ReplicaAsking
	case r.tookOver() && min(now.Sub(c.yieldedAt), now.Sub(r.Takeover.At).Abs()) < takeoverWait:
		// The record's time is for a node that has started since. A clock that is set back must not prolong the wait.
		return api.ReplicaTakingOver
	case r.tookOver() && r.Displaced == "":
		return api.ReplicaPreferred
	case !c.InContact(now) || r.Displaced != "":
		return api.ReplicaUnconfirmed
	}
	return api.ReplicaServing
}

// CheckHome refuses whatever would send the images of a primary that may be a copy of the real primary.
func (r *Record) CheckHome() error {
	if r.Role != primary || r.Displaced == "" {
		return nil
	}
	return api.Errorf(api.Refused, "%s, so this site may be a copy of the primary, and sends nothing", r.Displaced).
		WithHint("if it is the only primary: lunarctl replica confirm %s; "+
			"if it is a copy: lunarctl site remove %s --force", r.Name, r.Site)
}
