package roles

import (
	"context"
	"encoding/json"
	"slices"

	"lunar/appliance/api"
)

// simVolume does what the comments of Volume promise, and no more.
type simVolume struct {
	live    [2]*simImage
	aside   writes // in images that an administrator has moved out of the way
	inUse   bool   // a host is logged in
	points  map[string]*simPoint
	session simSession
	refuses func(Point) error // in Receive
	used    int64             // percent of the space beyond the reserve
	rot     corruption        // of the live images
}

type simImage struct {
	content writes
	term    string // of the promotion that has made it
	mapped  bool   // by that promotion
}

type simPoint struct {
	Point
	condition Condition
	content   writes
	plan      []*simImage
	rot       corruption
}

type simSession struct {
	name     string
	content  writes
	arrived  bool
	rot      corruption
	compares bool // it trusts no block
	point    string
	waiting  bool // its clones need another round
}

var errGone = api.Errorf(api.Failed, "it is gone")

func (v *simVolume) liveContent() (all writes) {
	for _, im := range v.live {
		if im != nil {
			all |= im.content
		}
	}
	return all
}

func (v *simVolume) held() writes {
	all := v.aside | v.liveContent()
	for _, p := range v.points {
		if p.condition != Partial {
			all |= p.content
		}
	}
	return all
}

func (v *simVolume) whole(stored string) *simPoint {
	if p := v.points[stored]; p != nil && p.condition == Whole {
		return p
	}
	return nil
}

func (t *simTask) List(context.Context) (map[string]Condition, error) {
	err := t.io("")
	found := make(map[string]Condition, len(t.site.points))
	for name, p := range t.site.points {
		found[name] = p.condition
	}
	return found, err
}

func (t *simTask) Label(_ context.Context, stored string) (Point, bool, error) {
	err := t.io("")
	if p := t.site.points[stored]; p != nil && p.condition != Partial {
		return p.Point, true, err
	}
	return Point{}, false, errGone
}

func (t *simTask) Drop(_ context.Context, stored string) error {
	if err := t.io("drop " + stored); err != nil {
		return err
	}
	p := t.site.points[stored]
	if p == nil {
		return nil
	}
	if p.condition == Moving || t.site.record.stored(stored) != nil {
		t.fail("%s drops %s, which it has not given up", t.site.name, stored)
	}
	p.condition, p.plan = Partial, nil
	t.checkHeld(t.site)
	if err := t.io(""); err != nil {
		return err
	}
	delete(t.site.points, stored)
	return nil
}

// snapshot makes a point in two steps.
func (t *simTask) snapshot(p Point, content writes, rot corruption) (Point, error) {
	if t.site.points[p.Stored] != nil {
		return p, errGone
	}
	made := &simPoint{Point: p, condition: Partial, content: content, rot: rot}
	t.site.points[p.Stored] = made
	if err := t.io("manifest of " + p.Stored); err != nil {
		return p, err
	}
	if t.site.points[p.Stored] != made {
		return p, errGone
	}
	made.condition = Whole
	t.site.had[p.Name()] = true
	return p, t.result()
}

func (t *simTask) Take(_ context.Context, p Point) (Point, error) {
	if err := t.io("take " + p.Stored); err != nil {
		return p, err
	}
	if _, ok := t.taken[p.Name()]; ok {
		t.fail("two points are called %s", p.Name())
	}
	t.taken[p.Name()] = takenPoint{t.site.liveContent(), t.now}
	t.seen["taken"]++
	return t.snapshot(p, t.site.liveContent(), t.site.rot)
}

func (t *simTask) Manifest(_ context.Context, p Point) (json.RawMessage, error) {
	if t.site.whole(p.Stored) == nil {
		return nil, errGone
	}
	return nil, nil
}

func (t *simTask) Receive(_ context.Context, p Point, base *Point, _ json.RawMessage) (json.RawMessage, error) {
	if err := t.io("receive " + p.Stored); err != nil {
		return nil, err
	}
	if t.site.refuses != nil && t.site.refuses(p) != nil {
		return nil, t.site.refuses(p)
	}
	session := simSession{name: p.Stored, compares: len(t.site.record.Suspect) > 0}
	if base != nil {
		from := t.site.whole(base.Stored)
		if from == nil {
			return nil, errGone
		}
		session.content = from.content
		session.rot = from.rot
	}
	session.point = p.Name()
	if last := t.site.session; p.Serial%5 == 3 {
		session.waiting = last.point != session.point || last.waiting && !last.arrived
	}
	t.site.session = session
	return nil, t.result()
}

// Transfer sends a difference, so the result is wrong unless the bases are equal.
func (t *simTask) Transfer(_ context.Context, p Point, base *Point, w Welcome) (Traffic, int, error) {
	err := t.io("transfer " + p.Stored)
	from, session := t.site.whole(p.Stored), &t.site.other.session
	readable := from != nil && (base == nil || t.site.whole(base.Stored) != nil)
	if err != nil || t.cut || !readable || session.name != w.Session {
		return Traffic{}, 0, errInjected
	}
	if session.waiting {
		session.arrived = true
		return Traffic{}, 1, t.result()
	}
	if base == nil {
		t.seen["sent without a base"]++
	}
	if base == nil || session.compares {
		session.content, session.rot = from.content, from.rot
	} else {
		session.content ^= from.content ^ t.site.whole(base.Stored).content
		session.rot ^= from.rot ^ t.site.whole(base.Stored).rot
	}
	session.arrived = true
	return Traffic{Changed: 3, Sent: 2, Wire: 1}, 0, t.result()
}

func (t *simTask) Seal(_ context.Context, p Point) (Point, error) {
	if err := t.io("seal " + p.Stored); err != nil {
		return p, err
	}
	session := t.site.session
	if session.name != p.Stored || !session.arrived {
		return p, errGone
	}
	if truth := t.taken[p.Name()].content; t.liar == nil && session.content != truth {
		t.fail("%s has %x at %s, but was taken with %x", p.Name(), session.content, t.site.name, truth)
	}
	t.site.travelled |= session.content
	t.seen["received"]++
	return t.snapshot(p, session.content, session.rot)
}

func (t *simTask) CheckRelease(context.Context) error {
	if t.site.inUse {
		return api.Errorf(api.Refused, "a host is logged in")
	}
	return t.result()
}

func (t *simTask) PlanRelease(_ context.Context, p Point, force bool) error {
	if err := t.io("plan " + p.Stored); err != nil {
		return err
	}
	if t.site.inUse && !force {
		return api.Errorf(api.Refused, "a host is logged in")
	}
	if t.site.inUse && !t.forces {
		t.fail("%s takes the disks from a host, and nobody has said --force", t.site.name)
	}
	t.site.points[p.Stored] = &simPoint{Point: p, condition: Partial, plan: slices.Clone(t.site.live[:])}
	return t.result()
}

func (t *simTask) Release(_ context.Context, p Point) (Point, error) {
	for i := 0; ; i++ {
		if err := t.io("release " + p.Stored); err != nil {
			return p, err
		}
		final := t.site.points[p.Stored]
		switch {
		case final != nil && final.condition >= Broken:
			return p, nil
		case final == nil || final.plan == nil:
			return p, errGone
		case i == len(final.plan):
			final.condition, t.site.had[p.Name()] = Whole, true
			t.taken[p.Name()] = takenPoint{final.content, t.now}
			t.seen["released"]++
			final.rot = t.site.rot
			return p, t.result()
		case final.plan[i] != nil && final.plan[i] == t.site.live[i]:
			final.content |= final.plan[i].content
			final.condition, t.site.live[i], t.site.inUse = Moving, nil, false
		}
	}
}

func (t *simTask) checkPromote(p Point, term string) error {
	found := t.site.points[p.Stored]
	if accepted := found != nil && found.condition == Unverified && p.Unverified; !accepted && t.site.whole(p.Stored) == nil {
		return errGone
	}
	if slices.ContainsFunc(t.site.live[:], func(im *simImage) bool { return im != nil && im.term != term }) {
		return api.Errorf(api.Exists, "an image is in the way")
	}
	return nil
}

func (t *simTask) CheckPromote(_ context.Context, p Point) error {
	if err := t.io(""); err != nil {
		return err
	}
	return t.checkPromote(p, "none")
}

func (t *simTask) Promote(_ context.Context, p Point, term string) error {
	for i := range t.site.live {
		if err := t.io("promote " + p.Stored); err != nil {
			return err
		}
		if err := t.checkPromote(p, term); err != nil {
			return err
		}
		if t.site.live[i] == nil {
			t.site.live[i] = &simImage{content: t.site.points[p.Stored].content & ofImage[i], term: term}
			t.site.rot = t.site.points[p.Stored].rot
		}
	}
	if t.site.record.Promotion.UnderWay(term) {
		t.site.setMapped(term, true)
	}
	return t.result()
}

func (v *simVolume) setMapped(term string, mapped bool) {
	for _, im := range v.live {
		if im != nil && im.term == term {
			im.mapped = mapped
		}
	}
}

func (v *simVolume) hasMapped() bool {
	return slices.ContainsFunc(v.live[:], func(im *simImage) bool { return im != nil && im.mapped })
}

func (t *simTask) CheckUnmapPromoted(context.Context, string) error {
	if t.site.inUse && t.site.hasMapped() {
		return api.Errorf(api.Refused, "a host is logged in")
	}
	return nil
}

func (t *simTask) UnmapPromoted(_ context.Context, term string) error {
	if err := t.io("unmap " + term); err != nil {
		return err
	}
	t.site.setMapped(term, false)
	return t.result()
}

func (t *simTask) Room(context.Context) (size, room int64, err error) {
	return 100, 100 - t.site.used, nil
}
