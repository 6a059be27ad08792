package raid

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/datapath/gate/machine"
	"lunar/internal/seeds"
)

const volumeID = "volume"

// world is one run of the simulation.
type world struct {
	scheduler
	ledger
	db    database
	nodes []*node
	disks []*disk // by their ID
	terms []*term // those that are alive

	termCount    int
	offlineUntil int
	resolving    *process
	chosen       *disk // by an administrator, in the write of the record that is being applied
	survivor     *node // the only node that returns after a blackout
	quiet        bool  // the hosts are idle
	lastSector   int

	// The character of the run.
	faults                         []func(*world, *node)
	ambiguity, preemption, ambush  int // percent
	thinkTime, syncTime, sweepTime int
	logSize, guardDelay, bitWait   int

	failure string
	counts  map[string]int
	trace   *strings.Builder
}

func (w *world) node(name string) *node { return w.nodes[name[0]-'A'] }

func (w *world) count(what string) { w.counts[what]++ }

func (w *world) logf(format string, args ...any) {
	if w.trace != nil {
		fmt.Fprintf(w.trace, "%5d %s\n", w.now, fmt.Sprintf(format, args...))
	}
}

func (w *world) failf(format string, args ...any) {
	if w.failure == "" {
		w.failure = fmt.Sprintf(format, args...)
	}
}

func newWorld(seed uint64, counts map[string]int, trace *strings.Builder) *world {
	w := &world{rand: rand.New(rand.NewPCG(seed, 104)), counts: counts, trace: trace}
	oneOf := func(values ...int) int { return pick(&w.scheduler, values) }
	w.ambiguity = oneOf(0, 10, 35)
	w.preemption = oneOf(0, 10, 50)
	w.thinkTime = oneOf(10, 60, 200)
	w.syncTime = oneOf(1, 5, 30)
	w.sweepTime = oneOf(10, 40, 200)
	w.logSize = oneOf(1, maxSectors, maxSectors)
	w.bitWait = oneOf(1, 10)
	w.ambush = oneOf(0, 20, 60)
	w.guardDelay = oneOf(0, 0, leaseTime)
	for range 2 + w.rand.IntN(7) {
		w.faults = append(w.faults, pick(&w.scheduler, faults))
	}
	if w.chance(50) {
		w.faults = pick(&w.scheduler, themes)
		w.thinkTime = oneOf(10, 40)
		w.sweepTime = 10
		w.preemption = 50
		w.ambush = 50
	}
	for _, name := range []string{"A", "B", "C"} {
		w.nodes = append(w.nodes, &node{name: name, process: &process{}})
	}
	m := records.Mirror{Size: int64(oneOf(4, 6)) * sectorSize}
	for _, n := range w.nodes[:oneOf(1, 2, 2, 2, 2)] {
		m.Copies = append(m.Copies, w.newCopy(n))
		w.disks = append(w.disks, nil)
	}
	for i, c := range Create(volumeID, &m, w.chance(70)) {
		w.nodes[i].disk = w.format(w.nodes[i], c)
		w.disks[i] = w.nodes[i].disk
	}
	for s := int(m.Size / sectorSize); s < maxSectors; s++ {
		w.sectors[s].undefined = true
	}
	w.put(m)
	w.db.backup = w.db.record
	w.tick()
	return w
}

// run goes on until the time is over, a guarantee is broken or the goal is reached, and reports the last.
func (w *world) run(duration int, goal func() bool) bool {
	for end := w.now + duration; w.failure == "" && w.now < end; {
		if goal != nil && goal() {
			return true
		}
		w.step()
		if w.changed {
			w.check()
		}
	}
	return false
}

func (w *world) injectFaults() {
	for range 4 + w.rand.IntN(14) {
		gap := pick(&w.scheduler, []int{3, tickTime, 5 * tickTime, 15 * tickTime})
		w.faultWithin(gap)
		w.run(gap, nil)
	}
}

// calmDown ends the faults that pass by themselves.
func (w *world) calmDown() {
	w.calm = true
	w.logf("the faults end")
	for _, n := range w.nodes {
		n.cutOff = false
		n.noDatabase = false
		for _, d := range n.disks() {
			d.failing = false
			d.hungUntil = 0
		}
	}
}

const patience = 300 * tickTime

// requireSurvivorServes cuts all power, and lets one node with a current copy return.
func (w *world) requireSurvivorServes() {
	d := pick(&w.scheduler, w.current)
	w.blackout(nil)
	w.survivor = d.node
	acks := w.acks
	eligible := func() bool { return !d.destroyed && w.db.record.IsCurrentDisk(d.copyID()) }
	if !w.run(patience, func() bool { return w.acks > acks || !eligible() }) {
		w.failf("%s does not serve after a blackout", d)
	}
	if w.acks > acks {
		w.count("service after a blackout")
	}
	w.survivor = nil
	for _, n := range w.nodes {
		w.revive(n)
	}
}

func (w *world) isRedundant() bool {
	m, t := &w.db.record, w.db.holder
	return t != nil && !t.dead && t.serving && !t.stopping && t.wish == nil && len(m.Current) >= 2 &&
		len(m.Current) == len(m.Disks()) && t.array.inSync() == len(m.Copies) &&
		!slices.ContainsFunc(w.named, func(d *disk) bool { return d.destroyed })
}

// requireRedundancy waits until all copies are current, and then reads every sector.
func (w *world) requireRedundancy() {
	for end := w.now + patience; w.failure == ""; {
		if w.run(20*tickTime, w.isRedundant) && w.readAll() {
			w.count("redundant end")
			return
		}
		if w.maintain() { // checkSource has seen to it that this is not the coordinator's fault
			w.count("no complete copy left")
			return
		}
		if w.now > end {
			w.failf("redundancy does not return")
		}
	}
}

func (w *world) readAll() (done bool) {
	t := w.db.holder
	w.quiet = true
	w.spawn(&t.process, func() {
		w.await(func() bool { return t.inFlight == 0 })
		for s := 0; s < t.array.sectors && !t.stopping; s++ {
			t.inFlight++
			x := w.sectors[s]
			if !t.hostRead(s) && !x.lost && !x.undefined && !w.abandoned && w.isRedundant() {
				w.failf("sector %d is unreadable, although it was not destroyed", s)
			}
			t.inFlight--
		}
		done = true
	})
	w.run(20*tickTime, func() bool { return done || t.dead })
	w.quiet = false
	return done
}

// simulate returns the first violation, or "".
func simulate(seed uint64, counts map[string]int, trace *strings.Builder) string {
	w := newWorld(seed, counts, trace)
	defer w.stopTasks()
	w.injectFaults()
	w.calmDown()
	if w.chance(30) {
		w.requireSurvivorServes()
	}
	w.requireRedundancy()
	return w.failure
}

// situations must all occur, or the simulation has stopped testing them.
var situations = []string{
	"a request failed", "a request timed out", "the connection broke", "md no longer uses the copy", "reconnection",
	"incomplete bitmap", "ambiguous transaction", "repair", "unreadable source", "full recovery", "grow",
	"recovery by the bitmap", "orderly stop", "assembly of several copies", "resolved restore", "undecided restore",
	"accepted loss", "service after a blackout", "redundant end", "read from a recovering leg",
	"assembly with followers", "full resync of followers", "log stored by a gate", "replacement",
	"end: " + string(machine.SectorLost),
}

func TestSimulation(t *testing.T) {
	list, counts := seeds.List(t, 1000), map[string]int{}
	var trace *strings.Builder
	if _, replay := seeds.Replay(t); replay {
		trace = &strings.Builder{}
	}
	defer debug.SetGCPercent(debug.SetGCPercent(2000)) // the heap is tiny, and would be collected for every seed
	for _, seed := range list {
		if failure := simulate(seed, counts, trace); failure != "" {
			if trace != nil {
				t.Log("\n", trace)
			}
			t.Fatalf("LUNAR_SEED=%d: %s", seed, failure)
		}
	}
	for _, what := range slices.Sorted(maps.Keys(counts)) {
		t.Logf("%8d %s", counts[what], what)
	}
	for _, what := range situations {
		if counts[what] == 0 && len(list) >= 1000 {
			t.Errorf("no run had this situation: %s", what)
		}
	}
}

func TestSimulationIsDeterministic(t *testing.T) {
	for _, seed := range seeds.Fixed(10) {
		var first, second strings.Builder
		simulate(seed, map[string]int{}, &first)
		simulate(seed, map[string]int{}, &second)
		if first.String() != second.String() {
			t.Errorf("two runs of seed %d differ", seed)
		}
	}
}
