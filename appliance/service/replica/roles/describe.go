package roles

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
)

// Describe fills in the fields that follow from the state.
func (r *Record) Describe(now time.Time) api.Replica {
	d := api.Replica{Role: api.ReplicaRole(r.Role), Problem: r.problem()}
	d.Verified, d.Verifying = DescribeVerification(r.Verified), DescribeVerification(r.Verifying)
	if len(r.Suspect) > 0 && (r.Role == standby || r.tookOver()) {
		d.Warnings = append(d.Warnings, "a verification has found differences that no point has repaired yet")
	}
	if p := r.Newest(); p != nil {
		d.Newest, d.LastSuccess = p.Name(), p.Arrived
		if d.BehindNS = int64(age(p, now)); d.BehindNS == int64(maxAge) {
			d.Warnings = append(d.Warnings, "a clock was set back, so the age of point "+p.Name()+" is unknown")
		}
	}
	if p, _ := r.UnderWay(); p != nil {
		d.Sending = p.Name()
	}
	if p := r.newerUnverified(); p != nil && r.Role == standby {
		d.Warnings = append(d.Warnings, "point "+p.Name()+" is unverified, and newer than any intact point; "+
			"a failover uses it only with --unverified")
	}
	for i := range r.Points {
		if p := &r.Points[i]; p.Broken && !p.Unverified {
			d.Warnings = append(d.Warnings, r.brokenWarning(p))
		} else {
			d.Points = append(d.Points, r.describePoint(p))
		}
	}
	for _, stored := range r.Stray {
		d.Warnings = append(d.Warnings, fmt.Sprintf("point %[1]s was never finished or has lost its manifest, and is "+
			"kept; to free its space: lunarctl replica delete %[2]s --point %[1]s --force", stored, r.Name))
	}
	if len(r.Points) >= MaxPoints {
		d.Warnings = append(d.Warnings, fmt.Sprintf(
			"it has %d points, so each new point replaces the previous point; shorten its retention", len(r.Points)))
	}
	return d
}

func (r *Record) brokenWarning(p *Point) string {
	text := "point " + p.Name() + " cannot be used: one of its snapshots is missing or unreadable"
	if p.Inconclusive {
		text += fmt.Sprintf("; it may still hold intact data, so it is kept unless you delete it: "+
			"lunarctl replica delete %s --point %s --force", r.Name, p.Name())
	}
	return text
}

// clockSlack is how much the clocks of one site's nodes may differ.
const clockSlack = time.Minute

// age returns maxAge for a point that seems to come from the future, so that it is not taken for a fresh one.
func age(p *Point, now time.Time) time.Duration {
	if p.Taken.After(now.Add(clockSlack)) {
		return maxAge
	}
	return min(max(now.Sub(p.Taken), 1), maxAge)
}

// Newest returns the point that a failover would use, as far as this site knows.
func (r *Record) Newest() *Point {
	if r.Role == standby || r.Role == promoting {
		return r.lastWhole(r.current)
	}
	if p := r.stored(r.Shared); p != nil && r.current(p) {
		return p
	}
	return nil
}

func (r *Record) describePoint(p *Point) api.ReplicaPoint {
	d := api.ReplicaPoint{
		Name: p.Name(), Taken: p.Taken, Images: p.Images, Size: p.Size, Joining: p.Joining,
		Changed: p.Changed, Sent: p.Sent, Wire: p.Wire, Diverged: r.diverged(p), Pins: r.pinsOf(p),
		Unverified: p.Unverified,
	}
	if !p.Arrived.IsZero() {
		d.DurationNS = int64(max(p.Arrived.Sub(p.Taken), 0))
	}
	return d
}

// UnderWay returns the point that is being received, is being sent or waits for that, and its likely base.
// Each may be nil.
func (r *Record) UnderWay() (point, base *Point) {
	base = r.stored(r.Shared)
	switch newest := r.lastWhole(r.own); {
	case r.Making.Stored != "" && !r.Making.Local:
		return &r.Making, base
	case r.Role == stale:
	case r.stored(r.Sending) != nil:
		return r.stored(r.Sending), base
	case newest != nil && newest != base:
		return newest, base
	}
	return nil, nil
}

// problem says why the replica does not get on, and what to do.
func (r *Record) problem() string {
	switch {
	case r.Head.Number > maxNumber:
		return fmt.Sprintf("site %s has reported too many failovers for replication to continue; run lunarctl "+
			"replica delete %s at both sites, then recreate the replica", r.Site, r.Name)
	case r.Role == stale:
		why := fmt.Sprintf("site %s has taken over from this site", r.Site)
		if r.PeerRole == standby && r.PeerNumber <= r.Head.Number {
			why = fmt.Sprintf("site %s may have later writes than this site, for example after a volume rollback",
				r.Site)
		}
		return fmt.Sprintf("%s, so nothing is replicated; to keep the images as a point and become the standby: "+
			"lunarctl replica release %s; to continue as the primary with these images: lunarctl replica "+
			"failover %[2]s --unplanned", why, r.Name)
	case r.Role == promoting && r.Problem != "" && !r.Promotion.Aborted:
		return fmt.Sprintf("%s; the failover is retried, unless you cancel it: lunarctl replica release %s",
			r.Problem, r.Name)
	case (r.Role == releasing || r.Role == promoting) && r.Problem != "":
		return r.Problem + "; the release is retried"
	case r.Role != standby || r.Problem != "":
		return r.Problem
	case r.PeerRole == standby:
		return fmt.Sprintf("neither site serves the images; run at one of the sites: lunarctl replica failover %s",
			r.Name)
	case r.PeerRole == stale:
		return fmt.Sprintf("site %s is stale and is not replicating; see lunarctl replica show %s there",
			r.Site, r.Name)
	case r.PeerProblem != "":
		return fmt.Sprintf("site %s: %s", r.Site, r.PeerProblem)
	}
	return ""
}

// CheckDelete says why the replica and its points should not be deleted at this site.
func (r *Record) CheckDelete(force bool) error {
	unique := slices.Clone(r.Stray)
	for i := range r.Points {
		// The images have all that the points of their own history have.
		if p := &r.Points[i]; r.awaitsDecision(p) || !r.covered(p) && !(r.hasImages() && r.current(p)) {
			unique = append(unique, p.Name())
		}
	}
	hint := "use --force to delete it"
	if r.tookOver() {
		hint = fmt.Sprintf("site %s may still serve the same disks: remove its portals from all hosts, and then %s",
			r.Site, hint)
	}
	switch {
	case force:
	case r.Role == releasing || r.Role == promoting:
		return api.Errorf(api.Refused, "replica %s is %s, and some images may exist only in its files", r.Name, r.Role).
			WithForceHint("wait for the operation to finish, or use --force")
	case len(unique) > 0:
		return api.Errorf(api.Refused, "replica %s has data that exists nowhere else at this site, in point %s",
			r.Name, strings.Join(unique[max(0, len(unique)-maxNamed):], ", ")).WithForceHint("%s", hint)
	case r.tookOver():
		return api.Errorf(api.Refused, "replica %s keeps hosts from writing to both sites until it is released "+
			"at site %s", r.Name, r.Site).WithForceHint("%s", hint)
	}
	return nil
}

// maxNamed bounds the points that a message lists.
const maxNamed = 5
