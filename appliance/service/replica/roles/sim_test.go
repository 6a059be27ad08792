package roles

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/internal/seeds"
)

// TestSimulation runs two sites through faults and administrators' whims. Then everything heals, and the advice
// of the status must lead to a standby that equals the primary.
func TestSimulation(t *testing.T) {
	simulateSeeds(t, false, "received", "released", "planned failover", "primary to stale", "stale to primary",
		"promoting to standby", "restored", "replaced", "damaged", "diverged", "lie received")
}

func simulateSeeds(t *testing.T, recovery bool, expected ...string) {
	const enough = 600 // the rarest expected event occurs in about one seed in fifty
	list, seen := seeds.List(t, enough), map[string]int{}
	for _, seed := range list {
		w := newWorld(seed)
		w.recovery = recovery
		if w.seen = seen; len(list) == 1 {
			w.trace = t.Logf
		}
		w.simulate()
		w.killAll(nil)
		if w.failure != "" {
			t.Fatalf("LUNAR_SEED=%d: %s", seed, w.failure)
		}
	}
	t.Log(seen)
	for _, what := range expected {
		if len(list) >= enough && seen[what] == 0 {
			t.Errorf("%q has never happened", what)
		}
	}
}

func (w *simWorld) simulate() {
	for _, s := range w.sites {
		s.record.Keep = []string{"1", "1", "2", "1 last, 2 hourly"}[w.rand.IntN(4)]
	}
	// Each seed has some kinds of events only, so that rare combinations come up.
	events := []func(*simSite){w.write, w.write, w.write, w.failOver, w.release}
	for _, event := range []func(*simSite){
		w.failOver, w.release, w.run, w.deletePoint, w.damage, w.crash, w.crash, w.startLoop, w.cutLink, w.pause,
		w.logIn, w.restore, w.restore, w.moveAside, w.replaceVolume, w.skipWeek,
	} {
		if w.chance(500) {
			events = append(events, event)
		}
	}
	if w.recovery {
		events = append(events, w.recoveryEvents()...)
	}
	faults, lively := []int{0, 4, 15, 40}[w.rand.IntN(4)], 30+w.rand.IntN(100)
	w.write(w.sites[0])
	for i := 0; i < 700 && w.failure == ""; i++ {
		if s := w.sites[w.rand.IntN(2)]; i > 60 && w.chance(lively) {
			w.faults = faults
			events[w.rand.IntN(len(events))](s)
		} else if w.chance(20) {
			s.saves = append(s.saves, s.record.State)
		}
		w.tick()
	}
	if w.faults, w.cut = 0, false; w.chance(150) {
		w.breakInto(w.sites[w.rand.IntN(2)])
	} else if w.failure == "" {
		w.heal()
	}
}

// write goes to any image that exists, whatever the site's role.
func (w *simWorld) write(s *simSite) {
	if im := s.live[w.written%2]; im != nil && w.written < 64 {
		im.content |= 1 << w.written
		s.owed |= 1 << w.written
		w.log("%s writes %x", s.name, 1<<w.written)
		w.written++
	}
}

func (w *simWorld) command(s *simSite, name string, run func(ctx context.Context, e *Engine) error) *simTask {
	return w.start(s, name, func(t *simTask, e *Engine) {
		w.log("%s/%s#%d ends: %v", s.name, name, t.born, run(context.Background(), e))
	})
}

func (w *simWorld) anyPoint(s *simSite) string {
	if len(s.record.Points) == 0 {
		return ""
	}
	return s.record.Points[w.rand.IntN(len(s.record.Points))].Name()
}

func (w *simWorld) failOver(s *simSite) {
	req := api.FailoverReplica{Unplanned: w.chance(400), KeepIdentity: true}
	if req.Unplanned && w.chance(400) {
		req.Point = w.anyPoint(s)
	}
	t := w.command(s, "failover", func(ctx context.Context, e *Engine) error { return e.Failover(ctx, req) })
	far := &s.other.record
	isLatest := far.Head.Number > s.record.Head.Number || sameTerm(far.Head, s.record.Head)
	if t.planned = !req.Unplanned; s.record.Role == standby && far.Role == primary && isLatest && !s.other.isBehind() {
		t.expects = s.other.liveContent()
	}
}

func (w *simWorld) release(s *simSite) {
	if s.record.Role == primary && w.chance(600) {
		return // else there would mostly be none
	}
	force := w.chance(500)
	w.command(s, "release", func(ctx context.Context, e *Engine) error { return e.Release(ctx, force) }).forces = force
}

func (w *simWorld) run(s *simSite) {
	written, term := s.liveContent(), s.record.Head
	w.command(s, "run", func(ctx context.Context, e *Engine) error {
		p, err := e.Run(ctx)
		if err == nil && !s.other.had[p.Name] {
			w.fail("run at %s reports %s, which has not arrived", s.name, p.Name)
		}
		if err == nil && sameTerm(term, s.record.Head) && written&^w.taken[p.Name].content != 0 {
			w.fail("run at %s reports %s, which lacks earlier writes", s.name, p.Name)
		}
		return err
	})
}

func (w *simWorld) deletePoint(s *simSite) {
	name, force := w.anyPoint(s), w.chance(400)
	w.command(s, "delete", func(ctx context.Context, e *Engine) error {
		return e.DeletePoint(ctx, name, force)
	}).forces = force
}

// forgive notes that an administrator has destroyed a point. What has expired for its sake is lost with it.
func (w *simWorld) forgive(s *simSite, p Point) {
	w.counter++
	s.owed &^= w.taken[p.Name()].content
	s.damaged = w.counter
}

// damage deletes one of a point's two snapshots.
func (w *simWorld) damage(s *simSite) {
	if p := s.record.last(hasName(w.anyPoint(s))); p != nil && s.whole(p.Stored) != nil {
		w.log("%s loses a snapshot of %s", s.name, p.Stored)
		w.seen["damaged"]++
		w.forgive(s, *p)
		s.points[p.Stored].content &= ofImage[w.rand.IntN(2)]
		s.points[p.Stored].condition = Broken
	}
}

func (w *simWorld) crash(*simSite)   { w.tasks[w.rand.IntN(len(w.tasks))].kill() }
func (w *simWorld) cutLink(*simSite) { w.cut = !w.cut && w.chance(600) }
func (w *simWorld) logIn(s *simSite) { s.inUse = !s.inUse && s.live[0] != nil }

func (w *simWorld) skipWeek(*simSite) { w.now = w.now.Add(keepFinal) }

func (w *simWorld) pause(s *simSite) {
	s.record.Paused, s.record.Wanted = !s.record.Paused && w.chance(500), 0
	s.record.Revision++
}

// restore puts the database back, which restarts all nodes.
func (w *simWorld) restore(s *simSite) {
	if len(s.saves) == 0 {
		return
	}
	w.killAll(s)
	s.saves = s.saves[:1+w.rand.IntN(len(s.saves))]
	s.record.State, s.session = s.saves[len(s.saves)-1], simSession{}
	s.record.Revision++
	w.log("%s is restored to %s", s.name, summary(&s.record))
	w.seen["restored"]++
	s.restored = true
	w.expectNothing()
	// A site remembers what it has acknowledged only by the points that it still has.
	clear(s.acknowledged)
	for _, p := range s.points {
		if p.condition >= Broken && !p.Local && s.entered[p.Stored] && !slices.Contains(s.record.Garbage, p.Stored) {
			s.acknowledged[p.Term] = max(s.acknowledged[p.Term], p.Seq)
		}
	}
}

// isBehind reports whether a restored record has yet to learn its role from the volume.
func (s *simSite) isBehind() bool {
	for _, p := range s.points {
		if p.condition != Partial && (p.Serial > s.record.Serial || p.Stored == s.record.Making.Stored) {
			return true
		}
	}
	return false
}

// replaceVolume gives a site another disk, with the images of an old backup and without points.
func (w *simWorld) replaceVolume(s *simSite) {
	if s.record.last(s.record.current) == nil || w.chance(600) {
		return // without a point, nothing could tell
	}
	w.killAll(s)
	w.log("%s gets another disk", s.name)
	w.seen["replaced"]++
	w.expectNothing()
	if s.isBehind() {
		clear(s.acknowledged) // neither the database nor the volume remembers
	}
	s.points, s.session, s.saves, s.owed = map[string]*simPoint{}, simSession{}, nil, 0
	for i, im := range s.live {
		if im != nil {
			s.live[i] = &simImage{content: im.content & (1<<w.rand.IntN(w.written) - 1)}
		}
	}
}

// moveAside renames the images that are left at a standby.
func (w *simWorld) moveAside(s *simSite) {
	if s.record.Role == standby && s.live != [2]*simImage{} && !s.isBehind() {
		w.log("%s moves its images aside", s.name)
		s.aside, s.live, s.inUse = s.aside|s.liveContent(), [2]*simImage{}, false
		s.saves = nil // in which they are the replica's
	}
}

// expectNothing is for when somebody else has chosen a history while a planned failover was under way.
func (w *simWorld) expectNothing() {
	for _, t := range w.tasks {
		t.expects = 0
	}
}

// checkHeld is the main check: a site keeps each write that was made there or that it has acknowledged.
func (w *simWorld) checkHeld(s *simSite) {
	owed := s.owed
	if w.liar != nil {
		owed &^= s.travelled // its retention runs out, if the other site says that later points have them
	}
	if lost := owed &^ s.held(); lost != 0 {
		w.fail("%s has lost the writes %x", s.name, lost)
	}
	for _, p := range s.released {
		if w.now.Add(s.skew).Sub(p.Taken) < keepFinal && s.record.stored(p.Stored) == nil {
			w.fail("%s has let %s expire, which it has just released", s.name, p.Stored)
		}
	}
	for _, stored := range s.pinned {
		if s.record.stored(stored) == nil {
			w.fail("%s has let %s expire, which had diverged", s.name, stored)
		}
	}
}

// checkChange runs after each change of a record.
func (t *simTask) checkChange(before *Record) {
	s, r := t.site, &t.site.record
	if t.forces && t.name != "release" {
		t.forgiveDeletion(before)
	}
	t.checkPins(before)
	if r.Offered != before.Offered {
		s.travelled |= t.taken[r.Offered.Name()].content
	}
	// A task that has listed the volume before a point was destroyed may still let its ancestors expire.
	racing := slices.ContainsFunc(t.tasks, func(t *simTask) bool {
		return t.site == s && t.born < s.damaged && !t.done
	})
	for i := range r.Points {
		p := &r.Points[i]
		isNew := !s.entered[p.Stored]
		if on := s.points[p.Stored]; on != nil && on.condition != Partial && (!racing || isNew) {
			s.owed |= on.content
		}
		if isNew && p.Local && p.Final && t.liar != nil {
			s.released = append(s.released, *p)
		}
		if s.entered[p.Stored] = true; isNew && !p.Local {
			if p.Seq < s.acknowledged[p.Term] && before.Making.Stored == p.Stored && i == len(r.Points)-1 {
				t.fail("%s goes back to %s", s.name, p.Name())
			}
			s.acknowledged[p.Term] = max(s.acknowledged[p.Term], p.Seq)
		}
	}
	if p := r.Newest(); p != nil && t.liar == nil {
		if p.Taken.Add(-s.skew).After(t.taken[p.Name()].instant) {
			t.fail("%s takes %s for younger than it is", s.name, p.Name())
		}
		if r.hasImages() && !s.other.had[p.Name()] {
			t.fail("%s says that %s has arrived", s.name, p.Name())
		}
	}
	if r.Role != before.Role {
		t.checkRole(before)
	}
	if r.Role != standby && r.Making.Stored != "" && !r.Making.Local {
		t.fail("%s receives while it is %s", s.name, r.Role)
	}
	if r.Role == releasing && (!r.Making.Final || before.Role != releasing && s.points[r.Making.Stored] == nil) {
		t.fail("%s releases without a plan", s.name)
	}
	if r.Role == promoting && r.stored(r.Promotion.From) == nil {
		t.fail("%s has given up the point that it promotes", s.name)
	}
	t.checkHeld(s)
}

func (t *simTask) forgiveDeletion(before *Record) {
	for _, stored := range t.site.record.Garbage {
		p := before.stored(stored)
		if on := t.site.points[stored]; p == nil && on != nil && !slices.Contains(before.Garbage, stored) {
			p = &on.Point // it was adopted in the same change
		}
		if p == nil {
			continue
		}
		if t.forgive(t.site, *p); p.Local {
			t.site.saves = nil // the only trace of a later role may be gone
		}
	}
}

func (t *simTask) checkRole(before *Record) {
	s, r := t.site, &t.site.record
	t.seen[before.Role+" to "+r.Role]++
	if (before.Role == standby || before.Promotion.Aborted) && r.Role == primary && r.Serial == before.Serial {
		t.fail("%s becomes the primary unasked", s.name)
	}
	if r.Role == primary {
		t.expectNothing()
	}
	if r.Role == promoting && t.planned {
		t.seen["planned failover"]++
		from := r.stored(r.Promotion.From)
		if lost := t.expects &^ t.taken[from.Name()].content; lost != 0 || !from.Final {
			t.fail("a planned failover to %s at %s loses writes, such as %x", from.Name(), s.name, lost)
		}
	}
}

// settle lets the loops do what they can.
func (w *simWorld) settle() {
	for _, s := range w.sites {
		s.loop.kill()
	}
	w.pass(35 * time.Second)
}

// heal does what the status advises.
func (w *simWorld) heal() {
	w.killAll(nil)
	w.log("healing")
	for _, s := range w.sites {
		s.record.Paused, s.inUse = false, false
		s.record.Pins, s.record.VerifyEvery = nil, 0
	}
	w.settle()
	if w.sites[0].record.Role == primary && w.sites[1].record.Role == primary {
		w.fail("both sites stay primary")
	}
	for _, s := range w.sites {
		if s.record.Role == promoting && strings.Contains(s.record.problem(), "replica release") {
			w.must(s, release)
			w.settle()
		}
		w.moveAside(s)
	}
	first := w.sites[w.rand.IntN(2)]
	if !first.record.hasImages() && (first.other.record.hasImages() || first.record.lastWhole(isAny) == nil) {
		first = first.other
	}
	if first.other.record.hasImages() {
		w.must(first.other, release)
		w.moveAside(first.other)
	}
	if p := first.record.lastWhole(isAny); first.record.Role == standby && p == nil {
		return // the administrators have destroyed all
	} else if first.record.Role == standby {
		w.must(first, failOverTo(p.Name()))
	} else if first.record.Role == stale {
		w.must(first, failOverTo(""))
	}
	w.write(first)
	w.must(first, runNow)
	if w.recovery {
		w.healByVerifying(first)
	}
	w.skipWeek(first)
	w.settle()
	for _, s := range w.sites {
		w.deleteStrays(s)
	}
	w.checkHealed(first)
}

func (w *simWorld) deleteStrays(s *simSite) {
	if len(s.record.Stray) > 0 && !s.restored {
		w.fail("%s has lost track of %v", s.name, s.record.Stray)
	}
	for _, name := range slices.Clone(s.record.Stray) {
		w.must(s, deletePoint(name, true))
	}
}

func (w *simWorld) checkHealed(first *simSite) {
	if p := first.other.record.Newest(); p == nil || first.other.whole(p.Stored) == nil ||
		first.other.whole(p.Stored).content != first.liveContent() {
		w.fail("the standby does not come to equal the primary")
	}
	for _, s := range w.sites {
		d := s.record.Describe(w.now.Add(s.skew))
		w.seen["diverged"] += len(d.Points)
		d.Points = slices.DeleteFunc(d.Points, func(p api.ReplicaPoint) bool { return p.Diverged })
		w.seen["diverged"] -= len(d.Points)
		if d.Problem != "" || len(d.Points) > 6 || len(s.points) > len(s.record.Points)+1 {
			w.fail("%s is not tidy: %d points on the volume, and %s", s.name, len(s.points), summary(&s.record))
		}
	}
}

func (w *simWorld) must(s *simSite, command func(context.Context, *Engine) error) {
	if err := w.do(s, command); err != nil {
		w.fail("a command at %s fails: %v", s.name, err)
	}
}

func isAny(*Point) bool                            { return true }
func release(ctx context.Context, e *Engine) error { return e.Release(ctx, false) }
func planned(ctx context.Context, e *Engine) error { return e.Failover(ctx, api.FailoverReplica{}) }

func runNow(ctx context.Context, e *Engine) error {
	_, err := e.Run(ctx)
	return err
}

func failOverTo(point string) func(context.Context, *Engine) error {
	return func(ctx context.Context, e *Engine) error {
		return e.Failover(ctx, api.FailoverReplica{Unplanned: true, KeepIdentity: true, Point: point})
	}
}

// breakInto makes a site lie. It knows all of the other one's record, and sends empty points.
func (w *simWorld) breakInto(liar *simSite) {
	w.killAll(nil)
	s := liar.other
	w.liar, s.record.Paused = liar, false
	w.log("%s begins to lie", liar.name)
	w.settle()
	w.write(s)
	for i := range s.record.Points {
		if p := &s.record.Points[i]; !s.record.current(p) && s.record.diverged(p) {
			s.pinned = append(s.pinned, p.Stored)
		}
	}
	for range 6 {
		if s.record.Role == stale && w.chance(500) {
			_ = w.do(s, release)
		}
		if final := s.record.final(); final != nil && final.Local && w.chance(500) { // it lets that be offered
			s.record.Offered, s.travelled = final.ReplicaMark, s.travelled|w.taken[final.Name()].content
			s.record.Revision++
		}
		if w.chance(200) {
			w.skipWeek(s)
		}
		hadImages := s.record.hasImages() || s.record.Role == promoting
		w.start(s, "lie", func(t *simTask, e *Engine) { t.lie(e) })
		if w.pass(time.Minute); s.record.hasImages() && !hadImages {
			w.fail("the other site has promoted %s", s.name)
		}
	}
}

func (t *simTask) lie(e *Engine) {
	ctx, r := context.Background(), &t.site.record
	g := Greeting{Role: []string{primary, standby}[t.rand.IntN(2)], Head: r.Head}
	if t.chance(400) {
		g.Head = Mark{Number: r.Head.Number + t.rand.Int64N(2), Term: t.Random()}
	}
	for _, p := range r.Points {
		if g.Points = append(g.Points, p.Name()); p.Number < g.Head.Number && len(g.Past) < maxPast {
			g.Past = append(g.Past, Mark{Number: p.Number, Term: p.Term, Seq: maxSeq})
		}
	}
	if t.chance(400) {
		_, _ = e.Yield(ctx, g)
	}
	g.Head.Seq, g.Head.Tag = max(1, r.Head.Seq+t.rand.Int64N(4)-1), t.Random()
	if w, err := e.Offer(ctx, Offer{From: g, Point: g.Head, Final: t.chance(200)}); err == nil {
		t.site.session.content, t.site.session.arrived = 0, true
		_, _ = e.Commit(ctx, Commit{Session: w.Session})
		t.seen["lie received"]++
	}
}
