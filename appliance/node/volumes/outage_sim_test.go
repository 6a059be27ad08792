package volumes

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/datapath/volume"
	"lunar/internal/seeds"
)

// The rules that the simulation checks.
var (
	errUnmounted    = errors.New("the coordinator loses its mount, although the fault is common or brief")
	errHostsFail    = errors.New("I/O fails before the limit")
	errNotQueued    = errors.New("I/O is not held while the array is down")
	errLateWrite    = errors.New("a write from before the pause lands after a node has resumed")
	errSlowResume   = errors.New("I/O is held for too long after the array is back")
	errHeldAlone    = errors.New("a node holds its I/O, although it alone has lost the disk")
	errSlowFailover = errors.New("a node that has lost the disk keeps its queue or the volume")
	errPathStaysOff = errors.New("a path that multipathd has failed again waits for multipathd's next check")
	errRestless     = errors.New("a node still acts long after the pause")
	errUnbounded    = errors.New("I/O is held beyond the limit")
)

const (
	simTick  = 50 * time.Millisecond
	simLimit = 2 * time.Minute
	simFault = 5 * time.Second // when the fault begins
	simNever = 24 * time.Hour
)

// simScenario is a fault. The first node is the coordinator.
type simScenario uint8

const (
	scenarioPause     simScenario = iota // all nodes, within the limit
	scenarioStraggler                    // the same, and one node's path returns much later
	scenarioLongPause                    // all nodes, beyond the limit
	scenarioFailover                     // one of two paths fails; only some nodes were using it
	scenarioAlone                        // one node loses all paths for good
	numScenarios
)

// outageMutant changes the product's periods, or what a node knows.
type outageMutant struct {
	timing func(*outageTiming)
	facts  func(*outageFacts)

	leavesPathsAlone bool
}

// outageNode is a real outageTracker on a model of a disk path with multipath.
type outageNode struct {
	name    string
	tracker outageTracker
	verdict outageVerdict
	phase   time.Duration // of its steps

	lost, back time.Duration // when its probes show the fault, and when its path returns
	pathless   bool          // its map has no path in between, so that it can fail what it queues
	queues     bool          // else a map without a path fails I/O at once
	lands      time.Duration // when the write that it had in flight reaches the disk; 0: it has none
	flicker    time.Duration // when a probe succeeds although the path is not back for good; 0: never
	nextCheck  time.Duration // how long multipathd would take to reinstate its path
	staleCheck time.Duration // how long after the return multipathd fails the path again, from an old check; 0: never

	published []simPublication
}

type simPublication struct {
	seenFrom time.Duration
	reaches  bool
}

type outageWorld struct {
	rng       *rand.Rand
	scenario  simScenario
	mutant    outageMutant
	nodes     []*outageNode
	seen      elections.View
	now       time.Duration
	arrayBack time.Duration
	resumed   bool // a node has ended its pause
}

func (w *outageWorld) upTo(d time.Duration) time.Duration {
	return time.Duration(w.rng.Int64N(int64(d/simTick)+1)) * simTick
}

func newOutageWorld(seed uint64, m outageMutant) *outageWorld {
	w := &outageWorld{rng: rand.New(rand.NewPCG(seed, 47)), scenario: simScenario(seed % uint64(numScenarios)), mutant: m}
	w.arrayBack = simFault + 15*time.Second + w.upTo(simLimit-20*time.Second)
	if w.scenario == scenarioLongPause {
		w.arrayBack = simFault + simLimit + 30*time.Second
	}
	w.seen.Nodes = map[string]elections.Presence{}
	w.seen.Assignments = map[string]elections.Assignment{"v": {Coordinator: &elections.Coordinator{Node: "n1"}}}
	queues := w.rng.IntN(3) > 0 || w.scenario == scenarioFailover
	count := 2 + w.rng.IntN(3)
	odd := w.rng.IntN(count)
	for i := range count {
		n := &outageNode{
			name: fmt.Sprint("n", i+1), tracker: outageTracker{timing: newOutageTiming(simLimit)},
			phase: w.upTo(outageInterval - simTick), pathless: w.scenario != scenarioFailover, queues: queues,
			lost: simFault + w.upTo(2500*time.Millisecond), back: w.arrayBack + w.upTo(7*time.Second),
			published: []simPublication{{0, true}},
		}
		if m.timing != nil {
			m.timing(&n.tracker.timing)
		}
		w.specialize(n, i == odd)
		if queues && n.lost < simNever {
			n.lost += 6 * time.Second // the probe has to time out
			n.lands = n.back + w.upTo(2*time.Second)
		}
		if w.scenario == scenarioPause {
			n.nextCheck, n.staleCheck = w.upTo(5*time.Second), w.upTo(10*time.Second)
		}
		w.nodes = append(w.nodes, n)
		w.seen.Nodes[n.name] = elections.Presence{Paths: map[string]bool{}}
	}
	if w.scenario == scenarioStraggler && queues && seed%2 == 0 {
		w.nodes[odd].flicker = w.arrayBack + w.upTo(7*time.Second)
	}
	return w
}

// specialize sets a node's times for the scenarios that do not treat all nodes alike.
func (w *outageWorld) specialize(n *outageNode, odd bool) {
	switch {
	case w.scenario == scenarioStraggler && odd:
		n.back += w.upTo(20 * time.Second)
	case w.scenario == scenarioStraggler: // so that the resumption can be bounded
		n.back = w.arrayBack + w.upTo(time.Second)
	case w.scenario == scenarioFailover && (odd || w.rng.IntN(2) == 0):
		n.back = simFault + 12*time.Second + w.upTo(8*time.Second)
	case w.scenario == scenarioAlone && odd:
		n.back = simNever
	case w.scenario == scenarioFailover, w.scenario == scenarioAlone:
		n.lost = simNever
	}
}

func (w *outageWorld) disk(n *outageNode) volume.DiskState {
	switch {
	case w.now < n.lost || w.now >= n.back, n.flicker > 0 && w.now >= n.flicker && w.now < n.flicker+2*outageInterval:
		return volume.DiskWorking
	case n.queues:
		return volume.DiskStalled
	}
	return volume.DiskFailing
}

func (w *outageWorld) view() *elections.View {
	for _, n := range w.nodes {
		for len(n.published) > 1 && n.published[1].seenFrom <= w.now {
			n.published = n.published[1:]
		}
		w.seen.Nodes[n.name].Paths["v"] = n.published[0].reaches
	}
	return &w.seen
}

// step is outageWatcher.step.
func (w *outageWorld) step(n *outageNode) {
	disk, was := w.disk(n), n.verdict
	f := outageFacts{disk: disk, drained: was.arrayDown() && disk == volume.DiskWorking && n.lands == 0}
	f.addCluster(w.view(), n.name, "v")
	if w.mutant.facts != nil {
		w.mutant.facts(&f)
	}
	n.verdict = n.tracker.step(w.now, f)
	if w.now+outageInterval >= n.back { // its connection is about to return
		if !n.verdict.checkPaths || w.mutant.leavesPathsAlone {
			n.delayReturn(n.nextCheck)
		}
		n.nextCheck = 0
	}
	if n.verdict.stopQueue && n.pathless && disk != volume.DiskWorking {
		n.queues, n.lands = false, 0
	}
	w.resumed = w.resumed || was.arrayDown() && !n.verdict.arrayDown()
	if reaches := disk == volume.DiskWorking && !n.verdict.draining; reaches != n.published[len(n.published)-1].reaches {
		n.published = append(n.published, simPublication{w.now + w.upTo(200*time.Millisecond), reaches})
	}
}

func (n *outageNode) delayReturn(by time.Duration) {
	n.back += by
	if n.lands > 0 {
		n.lands += by
	}
}

func (w *outageWorld) check(n *outageNode) error {
	v, down := n.verdict, w.now >= n.lost && w.now < n.back
	common := w.scenario <= scenarioLongPause
	switch {
	case n.lands > 0 && w.now >= n.lands && w.resumed && common:
		return errLateWrite
	case w.scenario == scenarioPause && (v.handOver || v.stopQueue && down),
		w.scenario == scenarioFailover && v.handOver:
		return errUnmounted
	case n.staleCheck > 0 && w.now == n.back+n.staleCheck && !v.checkPaths:
		return errPathStaysOff
	case v.outage == volume.ArrayLost && w.now < simFault+simLimit:
		return errHostsFail
	case common && w.now > simFault+10*time.Second && w.now < w.arrayBack && !v.arrayDown():
		return errNotQueued
	case common && w.now > w.arrayBack+15*time.Second && v.arrayDown():
		return errSlowResume
	case w.scenario == scenarioLongPause && w.now > simFault+simLimit+10*time.Second && w.now < w.arrayBack &&
		(v.outage != volume.ArrayLost || n.queues):
		return errUnbounded
	case w.scenario == scenarioPause && w.now > w.arrayBack+40*time.Second && v != outageVerdict{}:
		return errRestless
	case w.scenario == scenarioAlone && v.arrayDown():
		return errHeldAlone
	case w.scenario == scenarioAlone && down &&
		(w.now > n.lost+5*time.Second && n.queues || w.now > n.lost+10*time.Second && !v.handOver):
		return errSlowFailover
	}
	return nil
}

func simulateOutage(seed uint64, m outageMutant) error {
	for w := newOutageWorld(seed, m); w.now < w.arrayBack+45*time.Second; w.now += simTick {
		for _, n := range w.nodes {
			if w.now%outageInterval == n.phase {
				w.step(n)
			}
			if err := w.check(n); err != nil {
				return fmt.Errorf("scenario %d, %s at %v: %w", w.scenario, n.name, w.now, err)
			}
			if w.now >= n.lands {
				n.lands = 0
			}
		}
	}
	return nil
}

// TestOutageSimulation runs the trackers of two to four nodes through faults of the array and of single paths.
func TestOutageSimulation(t *testing.T) {
	for _, seed := range seeds.List(t, 300) {
		if err := simulateOutage(seed, outageMutant{}); err != nil {
			t.Fatalf("LUNAR_SEED=%d: %v", seed, err)
		}
	}
}

// TestOutageMutants drops one rule at a time. The simulation must find what that rule prevents.
func TestOutageMutants(t *testing.T) {
	timing := func(change func(*outageTiming)) outageMutant { return outageMutant{timing: change} }
	facts := func(change func(*outageFacts)) outageMutant { return outageMutant{facts: change} }
	for name, c := range map[string]struct {
		mutant outageMutant
		want   error
	}{
		"no grace at the loss":     {timing(func(t *outageTiming) { t.lossGrace = 0 }), errUnmounted},
		"waiting for multipathd":   {outageMutant{leavesPathsAlone: true}, errUnmounted},
		"no checks after a pause":  {timing(func(t *outageTiming) { t.recheckPeriod = 0 }), errPathStaysOff},
		"endless checks":           {timing(func(t *outageTiming) { t.recheckPeriod = simNever }), errRestless},
		"endless grace":            {timing(func(t *outageTiming) { t.lossGrace = simNever }), errSlowFailover},
		"no grace at the return":   {timing(func(t *outageTiming) { t.returnGrace = t.lossGrace }), errUnmounted},
		"a stall counts as a loss": {timing(func(t *outageTiming) { t.stallGrace = t.lossGrace }), errUnmounted},
		"a flicker renews a grace": {timing(func(t *outageTiming) { t.drainGrace = simNever }), errLateWrite},
		"resume before the flush":  {timing(func(t *outageTiming) { t.resumeWait = t.returnGrace }), errLateWrite},
		"endless wait for others":  {timing(func(t *outageTiming) { t.resumeWait = simNever }), errSlowResume},
		"short limit":              {timing(func(t *outageTiming) { t.limit = 10 * time.Second }), errHostsFail},
		"no limit":                 {timing(func(t *outageTiming) { t.limit = simNever }), errUnbounded},
		"resume without others":    {facts(func(f *outageFacts) { f.othersLost = false }), errLateWrite},
		"publish before the drain": {facts(func(f *outageFacts) { f.drained = true }), errLateWrite},
		"always alone":             {facts(func(f *outageFacts) { f.othersReach = true }), errNotQueued},
		"never alone":              {facts(func(f *outageFacts) { f.othersReach = false }), errHeldAlone},
	} {
		found := false
		for seed := uint64(0); seed < 300 && !found; seed++ {
			found = errors.Is(simulateOutage(seed, c.mutant), c.want)
		}
		if !found {
			t.Errorf("%s: no seed shows that %v", name, c.want)
		}
	}
}

// TestStalledCoordinatorHandsOverInTheEnd covers a disk that never fails its I/O.
func TestStalledCoordinatorHandsOverInTheEnd(t *testing.T) {
	tracker := outageTracker{timing: newOutageTiming(simLimit)}
	f := outageFacts{disk: volume.DiskStalled, othersReach: true, coordinatorLost: true}
	if v := tracker.step(0, f); v.handOver || v.outage != volume.CoordinatorOutage {
		t.Errorf("at once: %+v", v)
	}
	if v := tracker.step(tracker.timing.stallGrace, f); !v.handOver {
		t.Errorf("after the grace period: %+v", v)
	}
}

func TestStopEndsAnArrayPause(t *testing.T) {
	tracker := outageTracker{timing: newOutageTiming(simLimit)}
	if v := tracker.step(0, outageFacts{disk: volume.DiskStalled}); v.outage != volume.ArrayOutage || v.stopQueue {
		t.Errorf("running: %+v", v)
	}
	if v := tracker.step(time.Second, outageFacts{disk: volume.DiskStalled, stopping: true}); v.arrayDown() || !v.stopQueue {
		t.Errorf("stopping: %+v", v)
	}
	if v := tracker.step(2*time.Second, outageFacts{disk: volume.DiskWorking, stopping: true}); !v.draining {
		t.Errorf("the path is published while earlier I/O may be in flight: %+v", v)
	}
}

// A node has drained and waits for a third node, when multipathd fails its path again.
func TestDrainedNodeKeepsItsQueue(t *testing.T) {
	tracker := outageTracker{timing: newOutageTiming(simLimit)}
	tracker.step(0, outageFacts{disk: volume.DiskStalled})
	tracker.step(time.Second, outageFacts{disk: volume.DiskWorking, drained: true, othersReach: true, othersLost: true})
	late := 2*time.Second + tracker.timing.drainGrace
	v := tracker.step(late, outageFacts{disk: volume.DiskStalled, othersReach: true, othersLost: true})
	if v.stopQueue || !v.checkPaths {
		t.Errorf("%+v", v)
	}
}
