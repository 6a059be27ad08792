package roles

import (
	"context"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/internal/seeds"
)

// accessWorld adds a node with a Contact to each site, and a host that reaches both sites.
type accessWorld struct {
	*simWorld
	nodes  map[*simSite]*simNode
	latest *simSite // at which the last failover has begun
	order  *simTask // the administrator's last command
}

type simNode struct {
	contact Contact
	asker   *simTask
	role    string            // as last seen
	access  api.ReplicaAccess // as last seen
	mustAsk bool              // it has started after the other site's takeover, and is strict or has a working link
}

// pathRanks orders the paths as a multipath host does. It uses none of a site that is missing here.
var pathRanks = map[api.ReplicaAccess]int{
	api.ReplicaUnbroken: 1, api.ReplicaUnconfirmed: 1, api.ReplicaServing: 2, api.ReplicaPreferred: 2,
}

// TestAccessSimulation checks that a host which reaches both sites writes only to the site that has taken over last,
// through failovers, partitions, restarts, and calls that are lost or late.
func TestAccessSimulation(t *testing.T) {
	const enough = 160 // about one seed in eight has a planned failover
	list, seen := seeds.List(t, enough), map[string]int{}
	for _, seed := range list {
		w := &accessWorld{simWorld: newWorld(seed), nodes: map[*simSite]*simNode{}}
		if w.seen = seen; len(list) == 1 {
			w.trace = t.Logf
		}
		w.simulateAccess()
		w.killAll(nil)
		if w.failure != "" {
			t.Fatalf("LUNAR_SEED=%d: %s", seed, w.failure)
		}
	}
	for _, what := range []string{
		"both serve", "must ask", "closed", "unbroken", "waiting", "taking-over", "planned failover",
	} {
		if len(list) >= enough && seen[what] == 0 {
			t.Errorf("%q has never happened", what)
		}
	}
}

func (w *accessWorld) simulateAccess() {
	w.latest, w.faults = w.sites[0], []int{0, 0, 4, 15}[w.rand.IntN(4)]
	for _, s := range w.sites {
		s.record.Strict = w.chance(300)
		w.restart(s)
	}
	events := []func(*simSite){w.takeOver, w.takeOver, w.takeOver, w.follow, w.restart, w.toggleLink}
	for i := 0; i < 1500 && w.failure == ""; i++ {
		if i > 60 && w.chance(25) {
			events[w.rand.IntN(len(events))](w.sites[w.rand.IntN(2)])
		}
		w.tick()
		w.checkAccess()
	}
	// A primary that is not strict serves again after a restart, although the other site is down.
	w.faults, w.cut = 0, true
	w.killAll(nil)
	s := w.latest
	w.restart(s)
	w.pass(takeoverWait + AskLimit + AskEvery)
	if s.record.Role == primary && !s.record.Strict && pathRanks[w.access(s)] == 0 {
		w.fail("%s does not serve without the other site: %s", s.name, w.access(s))
	}
}

func (w *accessWorld) toggleLink(*simSite) {
	w.cut = !w.cut
	for s, n := range w.nodes {
		n.mustAsk = n.mustAsk && s.record.Strict
	}
}

// takeOver fails over, unless the other site has done so without this site's knowledge. Nothing protects a host
// from two administrators who each declare the other site dead.
func (w *accessWorld) takeOver(s *simSite) {
	far := &s.other.record
	if w.order != nil && !w.order.done || far.Role == promoting || far.tookOver() && !far.Takeover.Heard {
		return
	}
	req := api.FailoverReplica{Unplanned: w.chance(700), KeepIdentity: true}
	w.order = w.command(s, "failover", func(ctx context.Context, e *Engine) error { return e.Failover(ctx, req) })
	w.order.planned = !req.Unplanned
}

func (w *accessWorld) follow(s *simSite) {
	if s.record.Role == stale && (w.order == nil || w.order.done) {
		w.order = w.command(s, "release", release)
	}
}

// restart makes a site's node forget its contact.
func (w *accessWorld) restart(s *simSite) {
	if old := w.nodes[s]; old != nil {
		old.asker.kill()
	}
	n := &simNode{contact: NewContact(&s.record, true, w.now.Add(s.skew)), role: s.record.Role}
	superseded := s.other.record.tookOver() && s.record.supersededBy(s.other.record.Standing()) && s != w.latest
	if n.mustAsk = superseded && (s.record.Strict || !w.cut && w.faults == 0); n.mustAsk {
		w.seen["must ask"]++
	}
	w.log("%s restarts", s.name)
	w.nodes[s] = n
	n.asker = w.start(s, "asker", func(t *simTask, e *Engine) {
		for {
			if asker := s.record; asker.Role == primary {
				n.ask(t, e, &asker)
			}
			t.wait(t.now.Add(AskEvery), nil)
		}
	})
}

func (n *simNode) ask(t *simTask, e *Engine, asker *Record) {
	answer := func(e *Engine, ctx context.Context, theirs Standing) (Standing, error) {
		r, err := e.Heed(ctx, theirs)
		if err != nil {
			return Standing{}, err
		}
		return r.Standing(), nil
	}
	asked := t.Now()
	far, err := remote(t, "standing", asker.Standing(), answer)
	if err != nil {
		n.contact.Unanswered(asker, t.Now())
		return
	}
	n.contact.Answered(asker, far, asked, t.Now())
	_ = e.HeedAnswer(context.Background(), asker, far)
}

func (w *accessWorld) access(s *simSite) api.ReplicaAccess {
	n, now := w.nodes[s], w.now.Add(s.skew)
	n.contact.Observe(&s.record, false, now)
	was := n.access
	n.access = n.contact.Access(&s.record, now)
	switch {
	case n.access == api.ReplicaUnbroken && pathRanks[was] == 0 && was != api.ReplicaTakingOver:
		w.fail("%s serves sessions that it has not served before", s.name)
	case n.access == api.ReplicaClosed && pathRanks[was] > 0 && s.record.hasImages():
		w.fail("%s takes the disks from its running hosts", s.name)
	}
	return n.access
}

// hasPrefBit reports whether a site's paths have the highest priority of a host with exclusive_pref_bit.
func (w *accessWorld) hasPrefBit(s *simSite) bool {
	n := w.nodes[s]
	return n.access == api.ReplicaPreferred && n.contact.Outranks(&s.record, w.now.Add(s.skew))
}

func (w *accessWorld) checkAccess() {
	for _, s := range w.sites {
		n, role := w.nodes[s], s.record.Role
		if role != n.role && (role == promoting || role == primary && n.role == stale) {
			w.latest, n.mustAsk = s, false
			w.nodes[s.other].mustAsk = false
		}
		n.role = role
		n.mustAsk = n.mustAsk && s.other.record.Role == primary
	}
	newer, older := w.access(w.latest), w.access(w.latest.other)
	w.seen[string(newer)]++
	w.seen[string(older)]++
	switch old := w.latest.other; {
	case pathRanks[older] == 0:
	case old.record.Role == stale && older != api.ReplicaUnbroken:
		w.fail("%s serves new sessions although it is stale", old.name)
	case w.nodes[old].mustAsk:
		w.fail("%s serves after a restart, without an answer", old.name)
	case newer == api.ReplicaUnbroken: // both have failed over to the same term number
		if here, there := &w.latest.record, &old.record; !here.Contests(there.Standing()) ||
			!there.Contests(here.Standing()) {
			w.fail("both sites serve, and do not name their hosts")
		}
	case pathRanks[newer] > 0 && older != api.ReplicaUnbroken && !w.latest.record.Takeover.Heard &&
		!w.hasPrefBit(w.latest):
		w.fail("%s is %s, and a host may remember the same priority of %s", w.latest.name, newer, old.name)
	case pathRanks[newer] > pathRanks[older], older == api.ReplicaPreferred && !w.hasPrefBit(old):
		w.seen["both serve"]++
	case pathRanks[newer] > 0:
		w.fail("a host writes to both sites: %s is %s, and %s is %s", w.latest.name, newer, old.name, older)
	}
}

// A strict primary waits after it has lost its disk, until an administrator confirms.
func TestStrictPrimaryRegainsItsDisk(t *testing.T) {
	s := newScenario(t)
	r, now := &s.a.record, s.now
	r.Strict = true
	c := NewContact(r, true, now)
	expect := func(want api.ReplicaAccess, diskLost bool) {
		t.Helper()
		if c.Observe(r, diskLost, now); c.Access(r, now) != want {
			t.Fatalf("the access is %s, not %s", c.Access(r, now), want)
		}
	}
	c.Answered(r, s.b.record.Standing(), now, now)
	expect(api.ReplicaServing, true)
	now = now.Add(time.Minute)
	c.Unanswered(r, now)
	expect(api.ReplicaUnconfirmed, false)
	expect(api.ReplicaUnconfirmed, true) // as during a change of the coordinator
	now = now.Add(diskLossLimit)
	expect(api.ReplicaUnconfirmed, false)
	expect(api.ReplicaUnconfirmed, true)
	now = now.Add(diskLossLimit)
	expect(api.ReplicaWaiting, true)
	expect(api.ReplicaWaiting, false)
	r.Confirmations++
	expect(api.ReplicaUnconfirmed, false)
}

// expectAccess fails unless a node offers want after it has seen the record.
func expectAccess(t *testing.T, c *Contact, r *Record, now time.Time, want api.ReplicaAccess) {
	t.Helper()
	if c.Observe(r, false, now); c.Access(r, now) != want {
		t.Fatalf("the access is %s, not %s", c.Access(r, now), want)
	}
}

// A node that reads a new replica's record only after its first point keeps serving the LUNs.
func TestRunningNodeSeesReplicaLate(t *testing.T) {
	s := newScenario(t)
	r := &s.a.record
	s.expect(r.Offered != Mark{}, "a point was offered")
	c := NewContact(r, false, s.now)
	expectAccess(t, &c, r, s.now, api.ReplicaUnconfirmed)
}

// A site that has disowned its history serves like a primary, also after a start, until the other site takes over.
func TestDisownedSiteServes(t *testing.T) {
	s := newScenario(t)
	r := &s.a.record
	clear(s.a.points)
	s.pass(time.Hour)
	s.roles(stale, standby)
	c := NewContact(r, true, s.now)
	expectAccess(t, &c, r, s.now, api.ReplicaAsking)
	c.Answered(r, s.b.record.Standing(), s.now, s.now)
	expectAccess(t, &c, r, s.now, api.ReplicaServing)

	s.must(s.b, unplanned)
	s.pass(time.Hour)
	expectAccess(t, &c, r, s.now, api.ReplicaUnbroken)
	clear(s.a.points)
	s.pass(time.Hour)
	c = NewContact(r, true, s.now)
	expectAccess(t, &c, r, s.now, api.ReplicaClosed)
}

// A takeover lasts until the old site has released its images. Until then, the replica is not deleted without force.
func TestTakeoverLastsUntilRelease(t *testing.T) {
	s := newScenario(t)
	r := &s.b.record
	s.must(s.b, unplanned)
	s.pass(time.Hour)
	s.roles(stale, primary)
	for _, unguarded := range []bool{true, false} {
		asker, far := *r, s.a.record.Standing()
		far.Unguarded = unguarded
		s.must(s.b, func(ctx context.Context, e *Engine) error { return e.HeedAnswer(ctx, &asker, far) })
		s.expect(r.Takeover.Heard != unguarded, "only a site whose nodes are all upgraded gives way")
		s.expect(r.CheckDelete(false) != nil && r.CheckDelete(true) == nil, "a deletion needs force")
	}
	s.must(s.a, release)
	s.pass(time.Hour)
	s.expect(r.CheckDelete(false) == nil, "the takeover has ended")
}

// A primary that may be a copy sends no point: not by the clock, on request, or as the last of a failover.
func TestDisplacedPrimarySendsNothing(t *testing.T) {
	s := newScenario(t)
	newest := s.show(s.b).Newest
	s.a.record.Displaced = "it is elsewhere"
	s.write(s.a)
	s.refused(s.a, runNow, "replica confirm")
	s.refused(s.a, release, "replica confirm")
	s.refused(s.b, planned, "replica confirm")
	s.pass(2 * time.Hour)
	s.roles(primary, standby)
	s.expect(s.show(s.b).Newest == newest, "no point has arrived")
	s.a.record.Displaced = ""
	s.expect(s.replicate(s.a) != newest, "a point has arrived")
}

func unplanned(ctx context.Context, e *Engine) error {
	return e.Failover(ctx, api.FailoverReplica{Unplanned: true, KeepIdentity: true})
}
