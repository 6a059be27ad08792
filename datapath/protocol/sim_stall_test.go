package protocol

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"lunar/internal/seeds"
)

// The rules for stalled writes depend on time, which the world of TestSimulation lacks. This world has a clock, and
// leaves layouts out: each node may write each block directly or through the coordinator.

const (
	stallTick   = 50 * time.Millisecond
	stallTicks  = 3000 // with faults
	hostTimeout = 5 * time.Second
	linkSilence = 1100 * time.Millisecond // until either end of a link notices its loss
	silentAfter = linkSilence + 250*time.Millisecond
)

// stallMutant leaves out one rule for stalled writes.
type stallMutant struct {
	noReport      bool // StallsAreReported: a node keeps its stalls to itself
	noOwnBlock    bool // a node does not block its own stalled ranges
	sharedUnseen  bool // the coordinator does not list its own writes
	directOnly    bool // StallsBlockWrites: redirected writes do not wait
	endIgnored    bool // the end of a session does not stall its writes
	noSilence     bool // SilenceIsUnknown
	forgetsSilent bool // a silent node's stalls are dropped before it is fenced
	keepsNotice   bool // NoNoticeIsUnknown
	startsKnown   bool // TermsStartUnknown
	dropsStalls   bool // a node forgets the stalls that it knows when it loses its coordinator
	graceRestarts bool // each notice begins the grace period again
	lateGrace     bool // GraceFromLastContact
	promptNotice  bool // a notice counts as new, although it may have been delayed
	neverEnds     bool // a node does not report the end of a stall
}

// stallWrite is a write in the disk.
type stallWrite struct {
	PendingIO
	in      *PendingSet
	by      *stallNode // whose kernel has it
	host    *stallHost
	version int
	landsAt time.Time
}

// stallHost writes rising versions to a block of its own.
type stallHost struct {
	block   int64
	version int
	write   *stallWrite // that it waits for
	through *stallNode
	nextAt  time.Time // of its next write; zero while it waits for write
}

type stallNode struct {
	id      NodeID
	direct  PendingSet
	own     Stalls
	gate    WriteGate
	blocked *BlockedWrites
	known   uint64    // version of the last notice
	heard   time.Time // from its coordinator
	lostAt  time.Time // since when it has not reached the present coordinator; zero while it does

	cutAt, cutUntil time.Time // it cannot reach the others
	dead            bool      // its writes still land until it is fenced
}

func (n *stallNode) isCut() bool { return !n.cutAt.IsZero() }

type stallSim struct {
	stallMutant
	rng     *rand.Rand
	now     time.Time
	calm    bool
	nodes   []*stallNode
	hosts   []*stallHost
	writes  []*stallWrite
	disk    [simBlocks]int
	reports uint64

	leader  *stallNode // nil without a coordinator
	table   *StallTable
	shared  *PendingSet // the coordinator's writes
	electAt time.Time

	overtakers int // writes that were held back while an older write of their block was in the disk
}

func newStallSim(seed uint64, m stallMutant) *stallSim {
	s := &stallSim{stallMutant: m, rng: rand.New(rand.NewPCG(seed, 0x57)), now: time.Unix(1, 0)}
	for i := range simNodes {
		s.nodes = append(s.nodes, &stallNode{id: NodeID(fmt.Sprint("n", i))})
	}
	for b := range int64(simBlocks) {
		s.hosts = append(s.hosts, &stallHost{block: b, nextAt: s.now})
	}
	return s
}

func (s *stallSim) oneIn(n int) bool { return !s.calm && s.rng.IntN(n) == 0 }

func (s *stallSim) within(d time.Duration) time.Time {
	return s.now.Add(time.Duration(s.rng.Int64N(int64(d))))
}

func (s *stallSim) run() error {
	for tick := range stallTicks + 1500 {
		s.calm = tick >= stallTicks
		s.now = s.now.Add(stallTick)
		if err := s.land(); err != nil {
			return err
		}
		s.elect()
		for _, n := range s.nodes {
			s.harm(n)
			s.exchange(n)
		}
		for _, h := range s.hosts {
			s.stepHost(h)
		}
	}
	for _, n := range s.nodes {
		if n.blocked != nil {
			return fmt.Errorf("Progress: %s still blocks %+v", n.id, n.blocked)
		}
	}
	return nil
}

// land completes the writes that are due.
func (s *stallSim) land() error {
	for _, w := range slices.Clone(s.writes) {
		if w.landsAt.After(s.now) {
			continue
		}
		b := w.host.block
		if s.disk[b] > w.version {
			return fmt.Errorf("NoLateWrite: version %d of block %d replaces version %d", w.version, b, s.disk[b])
		}
		s.disk[b] = w.version
		s.remove(w)
		if w.host.write == w && w.host.nextAt.IsZero() {
			w.host.nextAt = s.within(time.Second)
		}
	}
	return nil
}

func (s *stallSim) remove(w *stallWrite) {
	w.in.End(&w.PendingIO)
	s.writes = without(s.writes, w)
}

// harm begins and ends the faults of a node. One that stays away is fenced and restarted.
func (s *stallSim) harm(n *stallNode) {
	switch {
	case !n.isCut() && (s.oneIn(500) || n == s.leader && s.isAboutToTell() && s.oneIn(10)):
		n.cutAt = s.now
		n.cutUntil = s.within(12 * time.Second)
		n.dead = s.oneIn(2)
		for _, h := range s.hosts {
			if n.dead && h.through == n && h.nextAt.IsZero() {
				h.nextAt = s.now.Add(hostTimeout)
			}
		}
	case !n.isCut() || n.cutUntil.After(s.now):
	case n.dead:
		s.fence(n)
	default:
		n.cutAt = time.Time{}
	}
}

// isAboutToTell reports whether the coordinator will soon announce a silent node.
func (s *stallSim) isAboutToTell() bool {
	return slices.ContainsFunc(s.nodes, func(n *stallNode) bool {
		return n.isCut() && s.now.Sub(n.cutAt) > linkSilence-2*stallTick && s.now.Sub(n.cutAt) <= silentAfter
	})
}

func (s *stallSim) fence(n *stallNode) {
	for _, w := range slices.Clone(s.writes) {
		if w.by != n {
			continue
		}
		s.remove(w)
		if w.host.write == w && w.host.nextAt.IsZero() {
			w.host.nextAt = s.now
		}
	}
	*n = stallNode{id: n.id}
	if n == s.leader {
		s.leader = nil
	} else if s.leader != nil {
		s.table.Forget(n.id)
	}
}

// elect ends a term by a handover, which waits for the coordinator's writes, and begins the next term after a while.
func (s *stallSim) elect() {
	if s.leader != nil {
		if s.shared.Count() == 0 && !s.leader.isCut() && s.oneIn(100) {
			s.leader = nil
			s.electAt = s.within(8 * time.Second)
		}
		return
	}
	n := s.nodes[s.rng.IntN(simNodes)]
	if n.isCut() || s.electAt.After(s.now) {
		return
	}
	var members []NodeID
	for _, m := range s.nodes {
		m.known = 0
		m.lostAt = time.Time{}
		if !s.startsKnown {
			members = append(members, m.id)
		}
	}
	s.leader = n
	s.table = NewStallTable(members)
	s.shared = &PendingSet{}
}

// exchange lets a node scan its writes, report them and get its notice.
func (s *stallSim) exchange(n *stallNode) {
	if stalled, _ := n.direct.Stalled(s.now); !n.dead && (len(stalled) > 0 || !s.neverEnds) {
		n.own = Stalls{}
		n.own.Add(1, stalled...)
	}
	lost := s.lostFor(n)
	n.lostAt = time.Time{}
	if lost >= 0 && s.leader != nil {
		n.lostAt = s.now.Add(-lost)
	}
	switch {
	case lost < 0:
		s.report(n)
	case s.leader != nil && !s.leader.dead && lost >= silentAfter:
		s.recordSilence(n)
		fallthrough
	case lost >= linkSilence:
		s.notify(n, StallNotice{AllUnknown: true})
	}
	own := n.own
	if s.noOwnBlock {
		own = nil
	}
	n.blocked, _ = n.gate.Blocked(own, s.now)
}

// lostFor returns how long a node has not reached a coordinator, or -1 if it does. Nodes learn at once of a vacancy.
// A link's silence counts from its last message, so it continues if one end returns after the other was cut off.
func (s *stallSim) lostFor(n *stallNode) time.Duration {
	lost := time.Duration(-1)
	switch {
	case s.leader == nil:
		return linkSilence
	case n == s.leader && !n.dead:
		return lost
	}
	for _, end := range []*stallNode{n, s.leader} {
		if end.isCut() {
			lost = max(lost, s.now.Sub(end.cutAt))
		}
	}
	if lost >= 0 && !n.lostAt.IsZero() {
		lost = max(lost, s.now.Sub(n.lostAt))
	}
	return lost
}

func (s *stallSim) recordSilence(n *stallNode) {
	switch {
	case s.forgetsSilent:
		s.table.Forget(n.id)
	case !s.noSilence:
		s.table.SetSilent(n.id, []ImageID{1})
	}
}

func (s *stallSim) report(n *stallNode) {
	stalled, _ := s.shared.Stalled(s.now)
	if n == s.leader && !s.sharedUnseen && !slices.Equal(stalled, s.table.own[1]) {
		s.table.SetOwn(1, stalled)
	}
	if s.promptNotice {
		n.heard = s.now
	}
	s.reports++
	r := StallReport{Number: s.reports, Stalls: n.own}
	if s.noReport {
		r.Stalls = nil
	}
	s.table.Report(n.id, r)
	if s.table.Awaits(n.id) && n.direct.Count() == 0 {
		s.table.Acknowledge(n.id)
	}
	if n.known != s.table.Version() {
		s.notify(n, s.table.Notice(n.id))
	}
	n.heard = s.now
}

func (s *stallSim) notify(n *stallNode, notice StallNotice) {
	n.known = notice.Version
	if notice.Version == 0 && s.keepsNotice {
		return
	}
	if s.dropsStalls {
		n.gate.stalls = nil
	}
	if s.graceRestarts {
		n.gate.graceEnd = s.now.Add(UnknownGrace)
	}
	if s.lateGrace {
		n.heard = s.now
	}
	n.gate.Notify(notice, n.heard)
}

// stepHost lets a host give up its path or its session, or write the next version.
func (s *stallSim) stepHost(h *stallHost) {
	switch waits := h.nextAt.IsZero(); {
	case waits && s.oneIn(10):
		h.nextAt = s.now.Add(hostTimeout)
	case waits && h.write.in == &h.through.direct && s.oneIn(40):
		s.reconnect(h)
	case !waits && !h.nextAt.After(s.now) && !s.calm:
		s.write(h, s.nodes[s.rng.IntN(simNodes)])
	}
}

// reconnect ends a host's session, and writes through the same node at once. If that write has to wait, the host takes
// its usual time to try another path.
func (s *stallSim) reconnect(h *stallHost) {
	if !s.endIgnored {
		h.write.aborted.Store(true)
	}
	s.exchange(h.through)
	h.nextAt = s.now.Add(hostTimeout)
	s.write(h, h.through)
}

// write sends a host's next version through a node, unless it would have to wait there.
func (s *stallSim) write(h *stallHost, n *stallNode) {
	redirects := s.lostFor(n) < 0 && s.oneIn(3)
	if n.dead {
		return
	}
	if n.blocked.Blocks(1, at(h.block)) && (!redirects || !s.directOnly) {
		if slices.Contains(s.writes, h.write) {
			s.overtakers++
		}
		return
	}
	h.version++
	w := &stallWrite{in: &n.direct, by: n, host: h, version: h.version, landsAt: s.now}
	if redirects {
		w.in = s.shared
		w.by = s.leader
	}
	if s.oneIn(10) {
		w.landsAt = s.within(40 * time.Second)
	}
	w.in.BeginWrite(&w.PendingIO, at(h.block), s.now.Add(StallAge), new(atomic.Bool))
	s.writes = append(s.writes, w)
	h.write = w
	h.through = n
	h.nextAt = time.Time{}
}

// TestStallSimulation stalls writes for up to 40 s while hosts change paths, nodes fail and coordinators change.
func TestStallSimulation(t *testing.T) {
	list := seeds.List(t, 100)
	if seed, ok := seeds.Replay(t); ok {
		list = []uint64{seed}
	}
	overtakers := 0
	for _, seed := range list {
		s := newStallSim(seed, stallMutant{})
		if err := s.run(); err != nil {
			t.Fatalf("LUNAR_SEED=%d: %v", seed, err)
		}
		overtakers += s.overtakers
	}
	if overtakers == 0 {
		t.Error("no write has waited for a stalled write")
	}
}

// TestStallOfANotice replays a history in which a brief outage of the coordinator delays the notice of a silent node.
// Random histories seldom have one.
func TestStallOfANotice(t *testing.T) {
	const seed = 873563757
	if err := newStallSim(seed, stallMutant{}).run(); err != nil {
		t.Error(err)
	}
	if err := newStallSim(seed, stallMutant{promptNotice: true}).run(); err == nil || !finds(err, "NoLateWrite") {
		t.Errorf("without the rule: %v", err)
	}
}

// TestStallMutants leaves out one rule at a time: the simulation has to find out.
func TestStallMutants(t *testing.T) {
	for name, m := range map[string]stallMutant{
		"report":                   {noReport: true},
		"own block":                {noOwnBlock: true},
		"writes of a coordinator":  {sharedUnseen: true},
		"redirected writes wait":   {directOnly: true},
		"end of a session":         {endIgnored: true},
		"silence":                  {noSilence: true},
		"fence before forgetting":  {forgetsSilent: true},
		"no notice":                {keepsNotice: true},
		"start of a term":          {startsKnown: true},
		"stalls outlast a term":    {dropsStalls: true},
		"one grace period":         {graceRestarts: true},
		"grace from last contact":  {lateGrace: true},
		"end of a stall: Progress": {neverEnds: true},
	} {
		name, want, _ := strings.Cut(name, ": ")
		t.Run(strings.ReplaceAll(name, " ", "-"), func(t *testing.T) {
			for seed := range uint64(500) {
				if err := newStallSim(seed, m).run(); err != nil && finds(err, cmp.Or(want, "NoLateWrite")) {
					t.Logf("seed %d: %v", seed, err)
					return
				}
			}
			t.Fatal("not found")
		})
	}
}
