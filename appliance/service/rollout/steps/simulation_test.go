package steps

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/machine/maintenance"
	"lunar/internal/seeds"
)

const (
	oldVersion, newVersion = "1", "2"
	tick                   = 5 * time.Second
)

// simNode is a machine with its loader, its lunard and the paths of its hosts. Times are in ticks.
type simNode struct {
	name     string
	boot     maintenance.Boot
	tries    int  // left for the new image
	badImage bool // the new version fails its trial here
	verified bool
	reboots  int // since the last resumption
	drained  bool

	upAt, trialEnds, hostsAt, neededUntil int

	stopwatch Stopwatch
	work      []func() // the rest of Service.step, which a crash discards
}

// simulation interleaves the nodes' reads, actions and writes with faults and an impatient administrator.
type simulation struct {
	t        *testing.T
	seed     uint64
	random   *rand.Rand
	now      int
	faults   bool
	nodes    []*simNode
	mirrored bool // nodes of the old version wait for ever once another node has been updated
	stored   records.Rollout
	record   records.Rollout // stored, without the proxy
	revision int64
}

func (s *simulation) require(holds bool, rule string) {
	if !holds {
		s.t.Fatalf("VIOLATION: %s (LUNAR_SEED=%d, tick %d)\n%+v", rule, s.seed, s.now, s.record)
	}
}

func (s *simulation) fault(oneIn int) bool { return s.faults && s.random.IntN(oneIn) == 0 }

// delay is usually short, and with a fault may exceed every time limit.
func (s *simulation) delay() int {
	if s.fault(10) {
		return []int{50, 200, 1 << 30}[s.random.IntN(3)]
	}
	return 1 + s.random.IntN(12)
}

func (s *simulation) up(n *simNode) bool { return s.now >= n.upAt && !n.drained }

func (s *simulation) restart(n *simNode) {
	version := n.boot.Version
	if n.boot.Trial {
		version = oldVersion
	}
	n.boot = maintenance.Boot{ID: fmt.Sprint(s.random.Uint64()), Version: version}
	if n.tries > 0 {
		n.tries--
		n.boot.Version = newVersion
		n.boot.Trial = true
	}
	n.upAt = s.now + s.delay()
	n.trialEnds = n.upAt + 1 + s.random.IntN(30)
	n.hostsAt = n.upAt + s.delay()
	n.crash()
}

func (n *simNode) crash() {
	n.work = nil
	n.stopwatch = Stopwatch{}
}

func (s *simulation) runMachine(n *simNode) {
	switch {
	case s.now < n.upAt:
	case s.fault(1000), n.boot.Rebooting && s.random.IntN(3) == 0, n.boot.Trial && n.badImage && s.now >= n.trialEnds:
		s.restart(n)
	case n.trialEnds > 0 && s.now >= n.trialEnds && !n.boot.Rebooting:
		if n.boot.Trial {
			n.tries = 0
		}
		n.boot.Trial = false
		n.drained = false
		n.trialEnds = 0
	case s.fault(200) && len(n.work) > 0:
		n.crash()
	case s.fault(300):
		n.neededUntil = s.now + s.delay()
	case s.fault(3): // lunard is slow
	case len(n.work) > 0:
		next := n.work[0]
		n.work = n.work[1:]
		next()
	case Turn(&s.record) != "":
		s.decide(n)
	}
}

// stall describes a mirror on the first and the last node.
func (s *simulation) stall() Stall {
	var old []string
	m := &api.Mirror{Unconverted: true}
	for i, n := range s.nodes {
		if n.boot.Version == oldVersion {
			old = append(old, n.name)
		}
		if s.mirrored && (i == 0 || i == len(s.nodes)-1) {
			m.Copies = append(m.Copies, api.MirrorCopy{MirrorDisk: api.MirrorDisk{Node: n.name}})
		}
	}
	return FindStall([]api.VolumeDetail{{Volume: api.Volume{Name: "V", Mirror: m}}}, old)
}

// observe returns the facts of the node n.
func (s *simulation) observe(n *simNode) Facts {
	f := Facts{Self: n.name, Up: map[string]bool{}, Boot: n.boot, HasHosts: true, Stall: s.stall()}
	for _, o := range s.nodes {
		f.Up[o.name] = s.up(o)
		if o != n && !s.up(o) {
			f.Unhealthy = o.name + " is down"
		}
	}
	if n.tries > 0 && !n.boot.Trial {
		f.Boot.Next = newVersion
	}
	if s.now < n.neededUntil {
		f.Outage = "last path"
	}
	if s.now < n.hostsAt {
		f.LostPaths = "lost path"
		f.HasHosts = s.now%2 == 0 // some hosts may have returned
	}
	if s.now < n.upAt {
		f.Unknown = "no answer"
	}
	return f
}

// view returns the record and the facts as a node has them, and the node for which it decides.
func (s *simulation) view(actor *simNode) (r records.Rollout, proxy string, n *simNode, f Facts) {
	if s.mirrored && actor.boot.Version == oldVersion { // it knows of neither proxies nor stalls
		f = s.observe(actor)
		if len(f.Stall.Volumes) > 0 {
			f.Resyncing = "waiting for a resync"
		}
		f.Stall = Stall{}
		return s.stored, "", actor, f
	}
	r, proxy = Split(s.stored)
	subject := Subject(&r, proxy, actor.name)
	n = actor
	if i := slices.IndexFunc(s.nodes, func(o *simNode) bool { return o.name == subject }); i >= 0 {
		n = s.nodes[i]
	}
	f = s.observe(n)
	if n.name != subject {
		f.Self = ""
	}
	return r, proxy, n, f
}

func (s *simulation) decide(actor *simNode) {
	read, proxy, n, facts := s.view(actor)
	if Turn(&read) == "" {
		return
	}
	revision := s.revision
	actor.stopwatch.Measure(&read, &facts, time.Time{}.Add(time.Duration(s.now)*tick))
	d := Decide(read, facts)
	s.checkDecision(n, d)
	if d.Action == None && reflect.DeepEqual(s.stored, Join(d.Next, proxy, actor.name, facts)) {
		return
	}
	actor.work = []func(){
		func() {
			failed := d.Action != None && s.fault(25)
			if n.boot.ID != facts.Boot.ID { // a proxy's call ends with the other node's boot
				failed = d.Action != None
			} else if !failed || d.Action != Verify && s.fault(2) { // only the reply may be lost
				s.perform(n, d.Action)
			}
			if failed {
				code := []api.Code{api.Failed, api.Unavailable}[s.now%2]
				d.Next = Failed(read, facts, d.Action, api.Errorf(code, "failed"))
			}
		},
		func() {
			if revision == s.revision && !s.fault(20) {
				s.store(Join(d.Next, proxy, actor.name, facts), nil)
			}
		},
	}
}

func (s *simulation) checkDecision(n *simNode, d Decision) {
	if d.Action == Install || d.Action == Reboot {
		s.require(s.record.State == Running, "a node acts after a stop")
		s.require(s.now >= n.neededUntil, "a node that cannot be spared is touched")
		s.require(inFlight(stepOf(&s.record, n)), "an action precedes its record")
		s.require(d.Action == Install || n.tries > 0, "a node reboots without the image")
		for _, o := range s.nodes {
			s.require(o.verified, "a slot is written before all nodes have verified the bundle")
			s.require(o == n || s.up(o), "a node is touched while another node is down")
			s.require(o == n || !o.boot.Trial && o.tries == 0, "two nodes have an unconfirmed image")
		}
	}
	if stepOf(&d.Next, n) == Done && stepOf(&s.record, n) != Done {
		s.require(n.boot.Version == newVersion && !n.boot.Trial, "a turn ends without a confirmed update")
		s.require(s.now >= n.hostsAt, "a turn ends without the hosts")
		s.require(time.Duration(s.now-n.hostsAt)*tick >= SettleTime, "a turn ends before the paths have settled")
	}
}

func stepOf(r *records.Rollout, n *simNode) string {
	return r.Nodes[slices.IndexFunc(r.Nodes, func(o records.RolloutNode) bool { return o.Name == n.name })].Step
}

func (s *simulation) perform(n *simNode, action Action) {
	switch action {
	case Verify:
		n.verified = true
	case Install:
		n.tries = 2
	case Withdraw:
		n.tries = 0
	case Reboot:
		n.reboots++
		s.require(n.reboots == 1, "a node reboots again without a resumption")
		n.drained = true
		n.boot.Rebooting = true
	}
}

func (s *simulation) store(r records.Rollout, err error) {
	if err == nil && !reflect.DeepEqual(r, s.stored) {
		s.require(r.State != Stopped || r.Reason != "", "the update stops without a reason")
		s.stored = r
		s.record, _ = Split(r)
		s.revision++
	}
}

func (s *simulation) resume() {
	if s.record.State != Running {
		for _, n := range s.nodes {
			n.reboots = 0
		}
	}
	s.store(Resume(s.stored))
}

func (s *simulation) step() {
	s.now++
	for _, n := range s.nodes {
		s.runMachine(n)
	}
	switch {
	case s.fault(60):
		s.store(Cancel(s.stored))
	case s.fault(6):
		s.resume()
	case s.fault(3000) && len(s.nodes) > 1 && (!s.mirrored || len(s.nodes) > 2):
		s.nodes = s.nodes[1:] // an eviction
	}
	if CheckReplace(&s.stored) == nil {
		s.require(s.record.State != Running, "two updates could run")
		for _, n := range s.nodes {
			s.require(n.tries == 0 && !n.boot.Trial, "an update at rest has left an unconfirmed image")
		}
	}
}

// runOut runs until the update is no longer running, unless no node is left to notice.
func (s *simulation) runOut() {
	for end := s.now + int(3*StepLimit/tick); s.record.State == Running && s.now < end; {
		s.step()
	}
	s.require(s.record.State != Running || !slices.ContainsFunc(s.nodes, s.up), "the update waits without a limit")
}

func simulate(t *testing.T, seed uint64, mirrored bool) {
	s := &simulation{t: t, seed: seed, random: rand.New(rand.NewPCG(seed, 0)), faults: seed%8 != 0, revision: 1}
	s.record = records.Rollout{ID: "id", Version: newVersion, State: Running}
	for i := range 1 + s.random.IntN(5) {
		n := &simNode{
			name: fmt.Sprint("n", i), boot: maintenance.Boot{ID: "0", Version: oldVersion}, badImage: s.fault(8),
		}
		s.nodes = append(s.nodes, n)
		s.record.Nodes = append(s.record.Nodes, records.RolloutNode{Name: n.name, Step: Pending})
	}
	s.stored = s.record
	s.mirrored = mirrored
	for range s.random.IntN(600) {
		s.step()
	}
	hadFaults := s.faults
	s.faults = false
	s.runOut()
	s.require(hadFaults || s.record.State == Finished, "an update without faults does not finish")

	for _, n := range s.nodes { // the administrator repairs everything
		n.badImage = false
		for _, at := range []*int{&n.upAt, &n.trialEnds, &n.hostsAt, &n.neededUntil} {
			*at = min(*at, s.now)
		}
	}
	for range 100 {
		s.step()
	}
	s.resume()
	s.runOut()
	for _, n := range s.nodes {
		s.require(s.record.State == Finished && n.boot.Version == newVersion, "a resumed update does not finish")
	}
}

func TestSimulation(t *testing.T) {
	for _, seed := range seeds.List(t, 100) {
		simulate(t, seed, false)
		simulate(t, seed, true)
	}
}
