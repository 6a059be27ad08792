package roles

import (
	"cmp"
	"context"
	"slices"

	"lunar/appliance/api"
)

// keptGarbage is how many names stay in Garbage although the volume has nothing of them. A call that was
// given up may still make such a point.
const keptGarbage = 16

// maxStray bounds the names in Stray. Further ones take their place when these are deleted.
const maxStray = 16

// errOvertaken means that another call has changed the replica while a point was being made.
var errOvertaken error = api.Errorf(api.Unavailable, "another command changed the replica during the operation").
	WithHint("try again")

// begin names the next point in the record, before anything of it is on the volume.
func (r *Record) begin(p Point, c Clock) {
	r.abandon()
	r.Serial++
	p.Stored, p.Serial, p.Past, p.Taken = p.Name()+"_"+c.Random(), r.Serial, r.Past, c.Now()
	r.Making = p
}

func (r *Record) beginOwn(final bool, c Clock) {
	r.Head.Seq, r.Head.Tag = r.Head.Seq+1, c.Random()
	r.begin(Point{ReplicaMark: r.Head, Local: true, Final: final}, c)
}

func (r *Record) abandon() {
	if r.Making.Stored != "" {
		r.Garbage, r.Making = append(r.Garbage, r.Making.Stored), Point{}
	}
}

// adopt enters a point that has its manifest.
func (r *Record) adopt(p Point) {
	if r.Making.Stored == p.Stored {
		r.Making = Point{}
		if !p.Local {
			r.Suspect = nil
		}
	}
	r.Points = append(r.Points, p)
	slices.SortStableFunc(r.Points, bySerial)
	if sameTerm(p.ReplicaMark, r.Head) && p.Seq >= r.Head.Seq {
		r.Head = p.ReplicaMark
	}
	switch {
	case p.Final && r.own(&p) && r.Role != promoting:
		r.become(standby)
	case !p.Local:
		r.Shared = p.Stored // its sender keeps it, with or without the acknowledgment
		r.ring()
	}
}

func bySerial(a, b Point) int { return cmp.Compare(a.Serial, b.Serial) }

// commit enters the point that the caller has made, unless it was given up meanwhile.
func (e *Engine) commit(ctx context.Context, p Point) (*Record, error) {
	return e.update(ctx, func(r *Record) error {
		switch {
		case r.Making.Stored == p.Stored:
			r.adopt(p)
		case r.stored(p.Stored) == nil:
			return errOvertaken
		}
		return nil
	})
}

// giveUp abandons a point that the caller has failed to make. If it cannot, the next begin does.
func (e *Engine) giveUp(ctx context.Context, p Point) {
	_, _ = e.update(ctx, func(r *Record) error {
		if r.Making.Stored == p.Stored && r.Role != releasing {
			r.abandon()
		}
		return nil
	})
}

// survey is update, after the record has been brought in line with the volume. Each entry of the Engine
// begins with it, since the database may have been restored. The volume is listed after the record is read,
// so whatever the list has is either named in that record, or the record is not saved.
func (e *Engine) survey(ctx context.Context, change func(*Record) error) (*Record, map[string]Condition, error) {
	var found map[string]Condition
	r, err := e.update(ctx, func(r *Record) (err error) {
		if found, err = e.Volume.List(ctx); err != nil {
			return err
		}
		unknown, err := e.unknownPoints(ctx, r, found)
		if err != nil {
			return err
		}
		r.reconcile(unknown, found, e.Clock)
		return change(r)
	})
	return r, found, err
}

// look returns the record after a survey.
func (e *Engine) look(ctx context.Context) (*Record, error) {
	r, _, err := e.survey(ctx, func(*Record) error { return nil })
	return r, err
}

// unknownPoints returns those that are neither entered nor garbage, the oldest first. One whose label is
// damaged is left alone. So is one without a manifest, which it lists in Stray: after a restore of the database, nothing
// tells a point that was never finished from one whose manifest a repair has dropped.
func (e *Engine) unknownPoints(ctx context.Context, r *Record, found map[string]Condition) ([]Point, error) {
	var names []string
	for name := range found {
		if r.stored(name) == nil && !slices.Contains(r.Garbage, name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	var unknown []Point
	r.Stray = nil
	for _, name := range names {
		if found[name] == Partial {
			if name != r.Making.Stored && len(r.Stray) < maxStray {
				r.Stray = append(r.Stray, name)
			}
			continue
		}
		p, ok, err := e.Volume.Label(ctx, name)
		if err != nil {
			return nil, err
		}
		if ok {
			unknown = append(unknown, p)
		}
	}
	slices.SortStableFunc(unknown, bySerial)
	return unknown, nil
}

func (r *Record) reconcile(unknown []Point, found map[string]Condition, c Clock) {
	for _, p := range unknown {
		if p.Serial > r.Serial {
			r.catchUp(p)
		}
		if found[p.Stored] != Moving {
			r.adopt(p)
			continue
		}
		if r.Making.Stored != p.Stored {
			r.abandon()
		}
		r.Role, r.Making = releasing, p
	}
	if r.Role == releasing && found[r.Making.Stored] == 0 {
		r.disown(c) // nobody can tell what has become of the images
	}
	if p := r.last(r.current); p != nil && r.hasImages() && found[p.Stored] < Broken {
		r.disown(c) // no manifest goes by itself: the volume was replaced or put back, and the images with it
	}
	for i := range r.Points {
		r.Points[i].Broken = found[r.Points[i].Stored] != Whole
		p, condition := &r.Points[i], found[r.Points[i].Stored]
		// The manifest of a Partial point may lie in a lost+found that cannot be read now.
		p.Inconclusive = condition == Inconclusive || condition == Partial && mayBeIntact(p)
		p.Unverified = condition == Unverified
	}
	if n := len(r.Garbage) - keptGarbage; n > 0 {
		left := slices.DeleteFunc(r.Garbage[:n], func(name string) bool { return found[name] == 0 })
		r.Garbage = slices.Concat(left, r.Garbage[n:])
	}
}

// catchUp gives a restored record the term and role that the site had when it began p.
func (r *Record) catchUp(p Point) {
	r.abandon()
	r.Serial = p.Serial
	role := standby
	if p.Local {
		role = primary
	}
	switch {
	case !sameTerm(r.Head, p.ReplicaMark):
		r.enter(role, p.Number, p.Term, p.Past)
	case !p.Local || !r.hasImages():
		r.become(role)
	}
}

// Relocated returns the state for another volume, which has all points of a standby, or the images of a primary.
// former is what the former volume has of the points, or nil if it is gone. Without the newest point there, the images
// may come from an old backup. The site is then stale, so that they make no point of the standby expire.
func (r *Record) Relocated(former map[string]Condition, c Clock) State {
	r.abandon()
	if r.hasImages() {
		if newest := r.last(r.current); former == nil || newest != nil && former[newest.Stored] < Broken {
			r.disown(c)
		}
		r.Points, r.Verifying = nil, Verification{}
		r.Shared, r.Sending = "", ""
	}
	r.ring()
	return r.State
}

// Carried returns the part of a state that a survey cannot derive from the points.
func Carried(s *State) State {
	carried := State{Role: standby, Pins: s.Pins, Suspect: s.Suspect, Mismatched: s.Mismatched, Takeover: s.Takeover}
	if s.Role == stale {
		carried.Role, carried.Disowned = stale, s.Disowned
	}
	// The points of a stale site would make it a primary. So would those of a standby whose final point was deleted.
	lastIsLocal := len(s.Points) == 0 || s.Points[len(s.Points)-1].Local
	if carried.Role == stale || lastIsLocal && (s.Role == standby || s.Role == promoting) {
		carried.Head, carried.Past = s.Head, s.Past
		carried.Serial = s.Serial
	}
	return carried
}
