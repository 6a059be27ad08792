package failover

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/internal/seeds"
)

// The rules that the simulation of outages checks.
var (
	errUnproven   = errors.New("a volume is used while an old incarnation may write")
	errPoweredOff = errors.New("a healthy node is powered off")
	errLate       = errors.New("a volume is not served in time")
)

const (
	roomTick      = 100 * time.Millisecond
	roomLease     = 2 * time.Second
	roomLeaseWait = 330 * time.Second // of fencing by lease, on iSCSI
	roomBootGrace = 5 * time.Minute
	resumeLimit   = 15 * time.Second // after the last part is back
	faultAt       = time.Minute      // within the boot grace of the nodes' first start
	neverAt       = 1000 * time.Hour
)

// room simulates three nodes and their volumes through one outage. chooseProofStep is real. Sessions, heartbeats and
// the fencing methods are modelled.
type room struct {
	roomRules
	rng     *rand.Rand
	now     time.Duration
	nodes   []*roomNode
	volumes []*roomVolume

	byAgent    bool
	agentHangs bool
	events     map[time.Duration]func()
	servedBy   time.Duration // when all volumes must be served again
	violation  error
}

// roomRules are the product's rules, or those of a mutant.
type roomRules struct {
	choose        func(proofFacts) proofStep
	ignoresReturn bool // a new session starts no aliveGrace
	keepsAgent    bool // a wait does not interrupt the agent
}

type roomNode struct {
	runsAt, linkAt, databaseAt time.Duration // from when its lunard runs, its link works, and it reaches the database
	bmcAt                      time.Duration // from when the agent reaches it
	faulty                     bool          // it deserves to be powered off

	incarnation, retired uint64
	writer               uint64 // the incarnation that may have I/O in flight; 0: none
	session, booted      bool   // booted: the process has had no session yet
	renewed, lostAt      time.Duration
	drainedAt            time.Duration
	isolated             bool
	outageEnds           [2]time.Duration // by elections.OutageKind; 0: none
	urgent               uint64
}

type roomVolume struct {
	owner       *roomNode
	incarnation uint64
	handled     map[*roomNode]uint64 // in this term
	recorded    map[*roomNode]uint64
	searches    []*roomSearch
}

type roomSearch struct {
	victim      *roomNode
	incarnation uint64
	life        lifeWatch
	doneAt      time.Duration // of the method; 0: not started
}

func (r *room) upTo(limit time.Duration) time.Duration {
	return time.Duration(r.rng.Int64N(int64(limit/roomTick)+1)) * roomTick
}

func (r *room) reachable(n *roomNode) bool { return r.now >= max(n.runsAt, n.linkAt) }

func (r *room) inQuorum(n *roomNode) bool {
	votes := func(o *roomNode) bool { return r.reachable(o) && r.now >= o.databaseAt }
	return votes(n) && slices.ContainsFunc(r.nodes, func(o *roomNode) bool { return o != n && votes(o) })
}

// cutPower ends all I/O of a node. Its lunard runs again at the given time.
func (r *room) cutPower(n *roomNode, until time.Duration) {
	n.runsAt, n.databaseAt, n.faulty = until, until+r.upTo(3*time.Second), until == neverAt
	n.writer, n.session, n.booted, n.isolated, n.outageEnds = 0, false, true, false, [2]time.Duration{}
}

func (r *room) cutLink(n *roomNode, length time.Duration) {
	n.linkAt = r.now + length
	n.databaseAt = n.linkAt + r.upTo(3*time.Second)
}

// outages are the faults. Each returns when the last part is back.
var outages = map[string]func(r *room, n *roomNode) time.Duration{
	"power cut": func(r *room, _ *roomNode) (back time.Duration) {
		for _, n := range r.nodes {
			r.cutPower(n, r.now+10*time.Second+r.upTo(90*time.Second))
			back = max(back, n.runsAt)
		}
		r.agentHangs = r.rng.IntN(2) == 0
		return back
	},
	"power cut without one node's return": func(r *room, lost *roomNode) time.Duration {
		for _, n := range r.nodes {
			r.cutPower(n, r.now+10*time.Second)
		}
		r.cutPower(lost, neverAt)
		if r.byAgent && r.rng.IntN(2) == 0 {
			r.events[r.now+time.Minute] = func() { lost.urgent = lost.incarnation }
			return r.now + time.Minute
		}
		return r.now + 10*time.Second + max(roomBootGrace, roomLeaseWait)
	},
	"switch reboot": func(r *room, late *roomNode) time.Duration {
		length := []time.Duration{1, 4, 12, 60}[r.rng.IntN(4)] * time.Second
		for _, n := range r.nodes {
			r.cutLink(n, length)
		}
		r.cutLink(late, length+r.upTo(10*time.Second))
		return late.linkAt
	},
	"state disks stall": func(r *room, _ *roomNode) time.Duration {
		for _, n := range r.nodes {
			n.databaseAt = r.now + 10*time.Second + r.upTo(10*time.Second)
		}
		return r.now + 20*time.Second
	},
	"one link flaps": func(r *room, n *roomNode) time.Duration {
		r.cutLink(n, 1500*time.Millisecond)
		return n.linkAt
	},
	"the switch of one node and its BMC reboots": func(r *room, n *roomNode) time.Duration {
		r.cutLink(n, 30*time.Second)
		n.bmcAt = n.linkAt
		return n.linkAt
	},
	"one node dies": func(r *room, n *roomNode) time.Duration {
		r.cutPower(n, neverAt)
		if !r.byAgent {
			return r.now + roomLeaseWait
		}
		return r.now
	},
	"a volume moves while a fenced node boots": func(r *room, n *roomNode) time.Duration {
		r.cutPower(n, neverAt)
		boots := r.now + roomLeaseWait + time.Minute
		r.events[boots] = func() { r.cutPower(n, boots+2*time.Minute) }
		r.events[boots+time.Second] = func() { r.beginTerm(r.volumes[0], r.volumes[0].owner) }
		return boots
	},
}

func (r *room) stepNode(n *roomNode) {
	if n.isolated && n.session && n.renewed == r.now-roomTick && r.inQuorum(n) { // noticed a moment after a renewal
		n.isolated, n.outageEnds[elections.ShortOutage] = false, r.now
	}
	if !r.inQuorum(n) {
		if n.session && r.now-n.renewed >= roomLease {
			n.session, n.lostAt = false, r.now
		}
		n.isolated = n.isolated || r.now >= n.runsAt && r.now < n.linkAt && r.now-n.renewed > 600*time.Millisecond
		return
	}
	if !n.session {
		n.incarnation++
		n.drainedAt = r.now + r.upTo(time.Second)
		if n.booted || r.now-n.lostAt >= 5*time.Second {
			n.outageEnds[elections.LongOutage] = r.now
		}
	}
	n.session, n.booted, n.renewed = true, false, r.now
	if r.now >= n.drainedAt {
		n.retired, n.writer = n.incarnation-1, n.incarnation
	}
}

func (r *room) expired(n *roomNode, incarnation uint64) bool {
	return incarnation != n.incarnation || r.now-n.renewed >= roomLease
}

func (r *room) beginTerm(v *roomVolume, n *roomNode) {
	v.searches, v.handled = nil, map[*roomNode]uint64{}
	if v.owner != nil && v.owner != n {
		v.searches = []*roomSearch{{victim: v.owner, incarnation: v.incarnation}}
		v.handled[v.owner] = v.incarnation
	}
	v.owner, v.incarnation = n, n.incarnation
}

func (r *room) stepVolume(v *roomVolume) {
	if v.owner == nil || r.expired(v.owner, v.incarnation) {
		n := r.nodes[r.rng.IntN(len(r.nodes))]
		if !r.inQuorum(n) || n.writer != n.incarnation {
			return
		}
		r.beginTerm(v, n)
	}
	if !r.inQuorum(v.owner) {
		return
	}
	for _, n := range r.nodes {
		if r.expired(n, n.incarnation) && v.handled[n] != n.incarnation {
			v.handled[n] = n.incarnation
			v.searches = append(v.searches, &roomSearch{victim: n, incarnation: n.incarnation})
		}
	}
	v.searches = slices.DeleteFunc(v.searches, func(s *roomSearch) bool {
		proven := r.stepSearch(v, s)
		if proven && s.victim.writer == s.incarnation {
			r.violation = errUnproven
		}
		return proven
	})
}

func (r *room) facts(v *roomVolume, s *roomSearch) proofFacts {
	n := s.victim
	f := proofFacts{byAgent: r.byAgent, isolated: v.owner.isolated, bootGrace: roomBootGrace}
	f.Retired = s.incarnation <= n.retired
	f.Urgent = s.incarnation <= n.urgent
	f.Returned = n.session && n.incarnation > s.incarnation
	if v.recorded[n] == s.incarnation {
		f.Recorded = "proof"
	}
	for kind, end := range v.owner.outageEnds {
		f.Missing[kind] = elections.Never
		if end != 0 && n.renewed <= end {
			f.Missing[kind] = r.now - end
		}
	}
	signs := lifeSigns{heard: r.reachable(n), returned: f.Returned && !r.ignoresReturn}
	f.aliveFor = s.life.observe(signs, time.Unix(0, int64(r.now)))
	return f
}

// stepSearch is proofSearch.run. It reports whether the search has a proof.
func (r *room) stepSearch(v *roomVolume, s *roomSearch) bool {
	switch step := r.choose(r.facts(v, s)); {
	case step == proofRetired || step == proofRecorded:
		return true
	case step != proofByMethod && !r.keepsAgent:
		s.doneAt = 0
	case step != proofByMethod || s.doneAt != 0:
	case !r.byAgent:
		s.doneAt = r.now + roomLeaseWait
	case r.agentHangs:
		s.doneAt = neverAt
	default:
		s.doneAt = max(r.now, s.victim.bmcAt) + r.upTo(2*time.Second)
	}
	if s.doneAt == 0 || r.now < s.doneAt {
		return false
	}
	if r.byAgent {
		if !s.victim.faulty {
			r.violation = errPoweredOff
		}
		r.cutPower(s.victim, neverAt)
		s.victim.urgent = s.incarnation
	}
	v.recorded[s.victim] = s.incarnation
	return true
}

// simulateOutage returns the first violation of a rule.
func simulateOutage(seed uint64, outage string, rules roomRules) error {
	r := &room{roomRules: rules, rng: rand.New(rand.NewPCG(seed, 47)), byAgent: seed%4 != 0, servedBy: neverAt}
	for range 3 {
		r.nodes = append(r.nodes, &roomNode{booted: true})
		r.volumes = append(r.volumes, &roomVolume{recorded: map[*roomNode]uint64{}})
	}
	r.events = map[time.Duration]func(){
		faultAt: func() { r.servedBy = outages[outage](r, r.nodes[r.rng.IntN(3)]) + resumeLimit },
	}
	for r.now = roomTick; r.now < r.servedBy && r.violation == nil; r.now += roomTick {
		if event := r.events[r.now]; event != nil {
			event()
		}
		for _, n := range r.nodes {
			r.stepNode(n)
		}
		for _, v := range r.volumes {
			r.stepVolume(v)
		}
	}
	unserved := func(v *roomVolume) bool { return r.expired(v.owner, v.incarnation) || len(v.searches) > 0 }
	if r.violation == nil && slices.ContainsFunc(r.volumes, unserved) {
		r.violation = errLate
	}
	if r.violation != nil {
		return fmt.Errorf("%s, at %v: %w", outage, r.now, r.violation)
	}
	return nil
}

func TestSimulatedOutages(t *testing.T) {
	for _, seed := range seeds.List(t, 200) {
		for outage := range outages {
			if err := simulateOutage(seed, outage, roomRules{choose: chooseProofStep}); err != nil {
				t.Fatalf("LUNAR_SEED=%d: %v", seed, err)
			}
		}
	}
}

func TestSimulatedOutagesCatchMutants(t *testing.T) {
	const short, long = elections.ShortOutage, elections.LongOutage
	for _, m := range []struct {
		name, outage string
		distort      func(*proofFacts)
		want         error
	}{
		{"a return is no proof for the agent", "power cut", func(f *proofFacts) { f.Retired = false }, errPoweredOff},
		{"a return ends no wait", "switch reboot", func(f *proofFacts) { f.Retired = f.Retired && f.byAgent }, errLate},
		{"a new session is a proof", "switch reboot", func(f *proofFacts) { f.Retired = f.Returned }, errUnproven},
		{"no boot grace", "power cut", func(f *proofFacts) { f.bootGrace = 0 }, errPoweredOff},
		{"endless boot grace", "power cut without one node's return",
			func(f *proofFacts) { f.bootGrace = neverAt }, errLate},
		{"boot grace for a node that was up", "one node dies", func(f *proofFacts) { f.Missing[long] = 0 }, errLate},
		{"an order ends no wait", "power cut without one node's return",
			func(f *proofFacts) { f.Urgent = false }, errLate},
		{"no network grace", "switch reboot", func(f *proofFacts) { f.Missing[short] = elections.Never }, errPoweredOff},
		{"no grace while isolated", "switch reboot", func(f *proofFacts) { f.isolated = false }, errPoweredOff},
		{"signs of life ignored", "one link flaps", func(f *proofFacts) { f.aliveFor = elections.Never }, errPoweredOff},
		{"fencing is repeated", "a volume moves while a fenced node boots",
			func(f *proofFacts) { f.Recorded = "" }, errPoweredOff},
	} {
		t.Run(m.name, func(t *testing.T) {
			choose := func(f proofFacts) proofStep { m.distort(&f); return chooseProofStep(f) }
			expectViolation(t, m.outage, roomRules{choose: choose}, m.want)
		})
	}
	t.Run("a new session starts no grace", func(t *testing.T) {
		expectViolation(t, "state disks stall", roomRules{choose: chooseProofStep, ignoresReturn: true}, errPoweredOff)
	})
	t.Run("the agent is not interrupted", func(t *testing.T) {
		rules := roomRules{choose: chooseProofStep, keepsAgent: true}
		expectViolation(t, "the switch of one node and its BMC reboots", rules, errPoweredOff)
	})
}

func expectViolation(t *testing.T, outage string, rules roomRules, want error) {
	t.Helper()
	for _, seed := range seeds.Fixed(2000) {
		if errors.Is(simulateOutage(seed, outage, rules), want) {
			return
		}
	}
	t.Errorf("no seed shows: %v", want)
}

func TestFlappingNodeGetsBoundedGrace(t *testing.T) {
	var w lifeWatch
	var aliveFor time.Duration
	for i := range 60 {
		aliveFor = w.observe(lifeSigns{heard: i%2 == 0, returned: i%4 == 0}, time.Unix(int64(i+1), 0))
	}
	if aliveFor < aliveGrace {
		t.Errorf("the grace began again %v ago", aliveFor)
	}
}
