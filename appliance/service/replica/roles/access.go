package roles

import (
	"context"
	"slices"
	"time"

	"lunar/appliance/api"
)

// Both sites of a replica give a disk the same identity, so a host that reaches both merges their paths into one
// device. This file decides what each site's nodes offer to hosts, so that such a host writes to one site only.
//
// Every node of a primary asks the other site for its Standing. Sites that reach each other leave no doubt: the
// site with the earlier term becomes stale, and the new primary opens its LUNs afterwards. The stale site serves only
// its unbroken sessions, on paths that rank below the new primary's, and only until their hosts log in there.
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

	// diskLossLimit is how long a site must be without its disk for the strict policy. It outlasts an election.
	diskLossLimit = 10 * time.Second

	// closeGrace is the time that the nodes of a site get to demote their paths after its record has become stale.
	closeGrace = time.Second
)

// Standing is the part of a site's greeting that tells which site leads.
type Standing struct {
	Role string `json:"role"`
	Head Mark   `json:"head"`

	Disowned bool `json:"disowned,omitempty"` // it is stale, but serves like a primary
	// Until 0.10: a site of 0.8 sets Unguarded while it has an older node, which serves even if it is stale.
	Unguarded bool `json:"unguarded,omitempty"`
}

// Standing returns what this site tells the other.
func (r *Record) Standing() Standing {
	return Standing{Role: r.Role, Head: r.Head, Disowned: r.disowned()}
}

// Check refuses a Standing that no site would send.
func (s Standing) Check() error { return Greeting{Role: s.Role, Head: s.Head}.Check() }

// yields reports whether a site leaves new sessions to the other site until its next failover.
func (s Standing) yields() bool { return s.Role == standby || s.Role == stale && !s.Disowned }

// disowned reports whether this site is stale only because it does not know its own history.
func (r *Record) disowned() bool {
	return r.Role == stale && r.Disowned != "" && r.Disowned == r.Head.Term
}

// InCharge reports whether this site has the images, and knows of no takeover by the other site.
func (r *Record) InCharge() bool { return r.Role == primary || r.disowned() }

// supersededBy reports whether the other site has taken over from this site.
func (r *Record) supersededBy(far Standing) bool {
	if r.disowned() && far.Role != primary { // its standby still follows the term that it has disowned
		return far.Head.Number > r.Head.Number
	}
	return r.InCharge() && !sameTerm(far.Head, r.Head) && far.Head.Number >= r.Head.Number
}

// giveWay is for a site that is superseded.
func (r *Record) giveWay() {
	if r.Role == primary {
		r.become(stale)
	}
	r.Disowned = ""
}

// tookOver reports whether this site has taken over without the other site, which may still serve the images.
func (r *Record) tookOver() bool { return r.InCharge() && r.Takeover.Term == r.Head.Term }

// Contests reports whether hosts that are logged in here must be cut off at the site that asks. If both sites have
// failed over to the same term number, both are stale, and their paths rank the same.
func (r *Record) Contests(far Standing) bool {
	return r.Role == primary || r.tookOver() && far.Head.Number < r.Head.Number ||
		r.Role == stale && !far.Disowned && far.Head.Number == r.Head.Number
}

// NeedsHeeding reports whether Heed would change the record.
func (r *Record) NeedsHeeding(far Standing) bool { return r.supersededBy(far) }

// Heed makes a primary stale if the other site has a later term. Unlike Hello it needs no volume, so a site that
// has lost its disk learns of a failover before the disk returns.
func (e *Engine) Heed(ctx context.Context, far Standing) (*Record, error) {
	return e.update(ctx, func(r *Record) error {
		if r.supersededBy(far) {
			r.PeerNumber, r.PeerRole = max(r.PeerNumber, far.Head.Number), far.Role
			r.giveWay()
		}
		return nil
	})
}

// HeedAnswer draws the conclusions from the answer to a question that was sent when the record was asker.
func (e *Engine) HeedAnswer(ctx context.Context, asker *Record, far Standing) (err error) {
	switch {
	case asker.supersededBy(far):
		_, err = e.Heed(ctx, far)
	case !asker.tookOver() || !far.yields():
	case far.Role == standby || !far.Unguarded && !asker.Takeover.Heard:
		if err = e.Clock.Sleep(ctx, closeGrace); err != nil {
			return err
		}
		_, err = e.update(ctx, func(r *Record) error {
			switch {
			case r.Takeover.Term != asker.Head.Term:
			case far.Role == standby:
				r.Takeover = Takeover{}
			default:
				r.Takeover.Heard = true
			}
			return nil
		})
	}
	return err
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
	diskLostAt    time.Time // zero: the site has its disk
	served        bool      // the node served the LUNs when the site was last seen not to be overtaken
	overtakenAt   time.Time // when the node has learned that the other site has taken over; zero: it has not
}

// NewContact is for a replica that a node sees for the first time. One that appears while the node runs was
// created on LUNs that may be in use. If it has never offered a point, no site can have taken it over.
func NewContact(r *Record, starting bool, now time.Time) Contact {
	c := Contact{since: now, confirmations: r.Confirmations, admitted: !starting, served: !starting}
	if !starting && r.Offered == (Mark{}) && len(r.Past) == 0 {
		c.confirmedAt = now
	}
	return c
}

// Observe follows the record. diskLost means that the site has no access to the replica's volume.
func (c *Contact) Observe(r *Record, diskLost bool, now time.Time) {
	c.diskLostAt = holdsSince(diskLost, c.diskLostAt, now)
	switch {
	case !r.InCharge():
		c.admitted, c.confirmedAt = true, time.Time{}
		if r.Standing().yields() {
			c.yieldedAt = now
		}
		if r.Role == promoting && !r.Promotion.Unplanned {
			c.confirmedAt = now // the other site has just released the images
		}
	case r.Confirmations != c.confirmations:
		c.admitted = true
	case diskLost && now.Sub(c.diskLostAt) >= diskLossLimit && r.Strict && !c.InContact(now):
		c.admitted = false
	}
	c.confirmations = r.Confirmations
	if c.overtakenAt = holdsSince(c.overtaken(r), c.overtakenAt, now); !c.overtaken(r) {
		serving := []api.ReplicaAccess{api.ReplicaServing, api.ReplicaUnconfirmed, api.ReplicaPreferred}
		access := c.Access(r, now)
		c.served = slices.Contains(serving, access) || c.served && access == api.ReplicaTakingOver
	}
}

// holdsSince returns when a condition has begun to hold, or zero if it does not hold. was is the last result.
func holdsSince(holds bool, was, now time.Time) time.Time {
	switch {
	case !holds:
		return time.Time{}
	case was.IsZero():
		return now
	}
	return was
}

// overtaken reports whether this site has the images, and the node knows that the other site has taken over.
func (c *Contact) overtaken(r *Record) bool {
	return r.hasImages() && (!r.InCharge() || c.superseded == r.Head.Term)
}

// OvertakenAt returns the time before which a session must have logged in to be served under ReplicaUnbroken.
func (c *Contact) OvertakenAt() time.Time { return c.overtakenAt }

// Outranks reports whether the paths have the PREF bit under ReplicaPreferred. A stale site may take over in its
// turn, and must then rank higher, so the bit needs contact once the other site is known to be stale.
func (c *Contact) Outranks(r *Record, now time.Time) bool {
	return !r.Takeover.Heard || c.InContact(now)
}

// Answered notes the answer to a question that was sent at the time asked, when the record was asker.
func (c *Contact) Answered(asker *Record, far Standing, asked, now time.Time) {
	switch {
	case !asker.InCharge():
	case asker.supersededBy(far):
		c.superseded = asker.Head.Term
	case far.yields():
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
	case c.overtaken(r) && c.served:
		return api.ReplicaUnbroken
	case c.overtaken(r) || r.Role == releasing:
		return api.ReplicaClosed
	case r.Role == promoting && r.Promotion.Unplanned:
		return api.ReplicaTakingOver
	case r.Role == promoting:
		return api.ReplicaServing
	case !c.admitted && c.timedOut:
		return api.ReplicaWaiting
	case !c.admitted:
		return api.ReplicaAsking
	case r.tookOver() && !r.Takeover.Heard &&
		min(now.Sub(c.yieldedAt), now.Sub(r.Takeover.At).Abs()) < takeoverWait:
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
	return api.Errorf(api.Refused, "%s, so this site may be a copy of the primary and has stopped replicating",
		r.Displaced).
		WithHint("if it is the only primary: lunarctl replica confirm %s; "+
			"if it is a copy: lunarctl site remove %s --force", r.Name, r.Site)
}
