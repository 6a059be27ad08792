package roles

import (
	"slices"
	"time"

	"lunar/appliance/cluster/records"
)

// maxPast bounds the earlier terms that a point names. Beyond them it is not known to descend from anything.
const maxPast = 12

func sameTerm(a, b Mark) bool { return a.Number == b.Number && a.Term == b.Term }

// reaches reports whether a term that has come as far as m includes the point p.
func reaches(m, p Mark) bool { return sameTerm(m, p) && (m.Seq > p.Seq || m == p) }

func anyReaches(past []Mark, p Mark) bool {
	return slices.ContainsFunc(past, func(m Mark) bool { return reaches(m, p) })
}

// covered reports whether a later point at this site is whole and descends from p.
func (r *Record) covered(p *Point) bool {
	return r.lastWhole(func(q *Point) bool {
		return q.Serial > p.Serial && (reaches(q.ReplicaMark, p.ReplicaMark) || anyReaches(q.Past, p.ReplicaMark))
	}) != nil
}

// current reports whether p belongs to the history of the term that this site leads or follows.
func (r *Record) current(p *Point) bool {
	return sameTerm(r.Head, p.ReplicaMark) || anyReaches(r.Past, p.ReplicaMark)
}

// diverged reports whether p ends a history that does not go on.
func (r *Record) diverged(p *Point) bool { return (r.Role == stale || !r.current(p)) && !r.covered(p) }

// own reports whether this site has taken p in its present term.
func (r *Record) own(p *Point) bool { return p.Local && sameTerm(r.Head, p.ReplicaMark) }

func (r *Record) hasImages() bool { return r.Role == primary || r.Role == stale }

// leads reports whether this site has begun its present term.
func (r *Record) leads() bool { return r.hasImages() || r.last(r.own) != nil }

// last returns the newest point that matches, or nil.
func (r *Record) last(matches func(*Point) bool) *Point {
	for i := len(r.Points) - 1; i >= 0; i-- {
		if matches(&r.Points[i]) {
			return &r.Points[i]
		}
	}
	return nil
}

func (r *Record) lastWhole(matches func(*Point) bool) *Point {
	return r.last(func(p *Point) bool { return !p.Broken && matches(p) })
}

func (r *Record) stored(stored string) *Point {
	return r.last(func(p *Point) bool { return p.Stored == stored })
}

func hasName(name string) func(*Point) bool { return func(p *Point) bool { return p.Name() == name } }

// final returns the point with which the present term has ended, if this site has it.
func (r *Record) final() *Point {
	return r.lastWhole(func(p *Point) bool { return p.Final && sameTerm(r.Head, p.ReplicaMark) })
}

// become changes the role or confirms it. A point that was begun under the old one is given up.
func (r *Record) become(role string) {
	r.abandon()
	r.Role, r.Promotion, r.Wanted = role, records.ReplicaPromotion{}, 0
	if role == stale {
		r.Wanted = r.Serial + 1
	}
	r.ring()
}

// enter changes the term.
func (r *Record) enter(role string, number int64, term string, past []Mark) {
	r.become(role)
	r.Head, r.Past, r.Sending = Mark{Number: number, Term: term}, past, ""
}

// lead makes this site the primary of a term that is later than all it knows, and goes on from the mark.
func (r *Record) lead(term string, from Mark, past []Mark) {
	past = append(slices.Clone(past), from)
	number := max(r.Head.Number, r.PeerNumber, from.Number) + 1
	r.enter(primary, number, term, past[max(0, len(past)-maxPast):])
}

// disown is for a site that finds that it does not know its own history. Its new term descends from
// nothing, so it makes no point expire, and is not later, so no site follows it.
func (r *Record) disown(c Clock) {
	role := stale
	if r.Role == standby {
		role = standby
	}
	inCharge, tookOver := r.InCharge(), r.tookOver()
	r.enter(role, r.Head.Number, c.Random(), nil)
	if inCharge {
		r.Disowned = r.Head.Term
	}
	if tookOver {
		r.Takeover.Term = r.Head.Term
	}
}

// believed cuts from the other site's history the points that have never left this site, and those that
// have diverged. To claim them would be a way to make them expire.
func (r *Record) believed(past []Mark) []Mark {
	past = slices.Clone(past)
	for i := range r.Points {
		p := &r.Points[i]
		if private := p.Local && !reaches(r.Offered, p.ReplicaMark); r.covered(p) || !private && r.current(p) {
			continue
		}
		for j := range past {
			if reaches(past[j], p.ReplicaMark) {
				past[j].Seq, past[j].Tag = p.Seq, ""
			}
		}
	}
	return past
}

// meet draws the conclusions from what the other site says. It may have said so long ago.
func (r *Record) meet(g Greeting, c Clock) {
	r.PeerNumber, r.PeerRole, r.PeerProblem = max(r.PeerNumber, g.Head.Number), g.Role, oneLine(g.Problem)
	r.PeerCatchingUp = g.CatchingUp
	same := sameTerm(g.Head, r.Head)
	if same && g.Role == standby {
		r.Takeover = Takeover{} // it has released its images, and follows this site
	}
	switch {
	case r.supersededBy(Standing{Role: g.Role, Head: g.Head}):
		r.giveWay()
	case r.Role == standby && g.Head.Number > r.Head.Number:
		r.enter(standby, g.Head.Number, g.Head.Term, r.believed(g.Past))
	case r.Role == releasing || r.Role == promoting:
	case same && g.Role == standby && g.Head.Seq > 0 && r.leads() && !reaches(r.Offered, g.Head):
		// It has a point from here that the record does not remember to have sent, or it lies.
		if r.last(hasName(g.Head.Name())) == nil {
			r.disown(c) // the volume was put back with the database
		}
	}
	r.share(g.Points, c.Now())
}

// share notes which points the other site has. Any of them is a correct base, but an ancestor differs least.
func (r *Record) share(names []string, now time.Time) {
	r.Shared = ""
	sharesAncestor := false
	for i := range r.Points {
		p := &r.Points[i]
		p.AtPeer = slices.Contains(names, p.Name())
		if !p.AtPeer {
			continue
		}
		if p.Arrived.IsZero() {
			p.Arrived = now
		}
		if r.Sending == p.Stored {
			r.Sending = ""
		}
		if !p.Broken && (r.current(p) || !sharesAncestor) {
			r.Shared, sharesAncestor = p.Stored, r.current(p)
		}
	}
}
