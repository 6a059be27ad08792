package roles

import (
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/retention"
)

// The retention of a site that has been given none.
const (
	DefaultPrimaryKeep = "3 last"
	DefaultStandbyKeep = "12 last, 24 hourly, 7 daily"
)

// MaxPoints bounds the points of a replica at a site. Beyond it, each new point replaces the one before it.
const MaxPoints = 500

const (
	sparePoints = 10            // may arrive before the loop has let others expire
	maxKnown    = 2 * MaxPoints // names in Garbage, and in a Greeting
)

// keepFinal is how long a site keeps what it has released, whatever its retention. The other site can ask
// for a release, and then send empty points that claim to descend from it.
const keepFinal = 7 * 24 * time.Hour

// CheckKeep refuses a retention that a replica cannot follow.
func CheckKeep(text string) error {
	p, err := retention.Parse(text)
	if err != nil {
		return api.Errorf(api.Invalid, "%v", err)
	}
	if p.KeepsAll() || p.Last+p.Hourly+p.Daily+p.Weekly+p.Monthly+p.Yearly >= MaxPoints {
		return api.Errorf(api.Invalid, "a replica must keep fewer than %d points at a site", MaxPoints).
			WithHint("specify a retention policy such as %q", DefaultStandbyKeep)
	}
	return nil
}

// checkRoom refuses another point if so many cannot expire, or cannot be deleted.
func (r *Record) checkRoom() error {
	unverified := 0 // they never expire, and must not stop the replication
	for i := range r.Points {
		if mayBeIntact(&r.Points[i]) {
			unverified++
		}
	}
	if len(r.Points) < MaxPoints+sparePoints+len(r.Pins)+min(unverified, MaxPoints) && len(r.Garbage) < maxKnown {
		return nil
	}
	return api.Errorf(api.Full, "replica %s has too many points", r.Name).
		WithHint("delete diverged or unverified points: lunarctl replica delete %s --point POINT --force", r.Name)
}

// mayBeIntact reports whether p is Broken without proof that its data is lost.
func mayBeIntact(p *Point) bool { return p.Unverified || p.Inconclusive }

// awaitsDecision reports whether only an administrator may delete p: it is pinned, or it may be intact and has not been
// sent again.
func (r *Record) awaitsDecision(p *Point) bool {
	return r.pinned(p) || mayBeIntact(p) && r.lastWhole(hasName(p.Name())) == nil
}

// needed reports whether a transfer or a promotion builds on p, or p awaits a decision or was lately released.
func (r *Record) needed(p *Point, now time.Time) bool {
	if r.awaitsDecision(p) || p.Local && p.Final && now.Sub(p.Taken) < keepFinal {
		return true
	}
	return p.Stored == r.Shared || p.Stored == r.Sending || p.Stored == r.Promotion.From
}

// expire moves to Garbage the points that a later one covers, and that neither Keep nor anything else needs.
func (r *Record) expire(now time.Time) {
	r.expirePins(now)
	if len(r.Points) < 2 {
		return
	}
	kept := r.keptByRule(now.Location())
	for i := range r.Points {
		if p := &r.Points[i]; p.Unverified || p.Broken && r.lastWhole(hasName(p.Name())) != nil { // or sent again
			delete(kept, p.Stored)
		}
	}
	excess := len(kept) - MaxPoints
	var expired []string
	for i := len(r.Points) - 1; i >= 0; i-- {
		p := &r.Points[i]
		if kept[p.Stored] && excess <= 0 || r.needed(p, now) || !r.covered(p) {
			continue
		}
		if kept[p.Stored] {
			excess--
		}
		expired = append(expired, p.Stored)
	}
	r.discard(expired...)
}

func (r *Record) discard(stored ...string) {
	r.Points = slices.DeleteFunc(r.Points, func(p Point) bool { return slices.Contains(stored, p.Stored) })
	r.Garbage = append(r.Garbage, stored...)
}

// keptByRule applies Keep to the whole points, by the time at which they came to be here. It does so once more
// with only the first that has arrived in each minute, so that a flood of points pushes no older ones out.
// It does both again with the broken ones too, which may be whole at the next reading.
func (r *Record) keptByRule(zone *time.Location) map[string]bool {
	policy, err := retention.Parse(r.Keep)
	if err != nil {
		policy = retention.Policy{}
	}
	kept := map[string]bool{}
	for _, withBroken := range []bool{false, true} {
		for _, spaced := range []bool{false, true} {
			names, times := r.arrivals(withBroken, spaced)
			for i, keep := range policy.Keep(times, zone) {
				if keep {
					kept[names[i]] = true
				}
			}
		}
	}
	return kept
}

// arrivals returns the points for one pass of keptByRule, with their times.
func (r *Record) arrivals(withBroken, spaced bool) (names []string, times []time.Time) {
	for i := range r.Points {
		p := &r.Points[i]
		came := p.Arrived
		if p.Local {
			came = p.Taken
		}
		crowded := !p.Local && len(times) > 0 && times[len(times)-1].Unix()/60 == came.Unix()/60
		if (withBroken || !p.Broken) && !(spaced && crowded) {
			names, times = append(names, p.Stored), append(times, came)
		}
	}
	return names, times
}
