package cluster

import (
	"cmp"
	"errors"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

// Without LUNAR_MINUTES the torture is one round of a few faults.
const (
	shortFaults = "kill,path,slow,suspend"
	defaultSeed = "2"
)

// tortureOptions are read from the environment.
type tortureOptions struct {
	duration time.Duration // LUNAR_MINUTES; 0 is one round
	seed     uint64        // LUNAR_SEED: the sequence of faults. An even one gives the nodes a power switch.
	faults   string        // LUNAR_FAULTS: those to choose from; "" is all
	pace     time.Duration // LUNAR_PACE: the pause before each command
	timings  labtest.Timings
	mirror   bool // the volume lies on local disks
}

func readTortureOptions(t *testing.T) (o tortureOptions) {
	o.faults = shortFaults
	if minutes, err := strconv.ParseFloat(os.Getenv("LUNAR_MINUTES"), 64); err == nil {
		o.duration, o.faults = time.Duration(minutes*float64(time.Minute)), ""
	}
	o.faults = cmp.Or(os.Getenv("LUNAR_FAULTS"), o.faults)
	var errs [3]error
	o.seed, errs[0] = strconv.ParseUint(cmp.Or(os.Getenv("LUNAR_SEED"), defaultSeed), 10, 64)
	o.pace, errs[1] = time.ParseDuration(cmp.Or(os.Getenv("LUNAR_PACE"), "100ms"))
	var lease time.Duration
	lease, errs[2] = time.ParseDuration(patientLease)
	labtest.Check(t, errors.Join(errs[:]...))
	t.Logf("%v, LUNAR_SEED=%d LUNAR_PACE=%v", o.duration, o.seed, o.pace)
	o.timings = labtest.FaultTimings(t, lease)
	return o
}

func (o *tortureOptions) hasPowerSwitch() bool { return o.seed%2 == 0 && !o.mirror }

// TestTortureOnOwnKernels injects random faults, one at a time, while initiators write through all
// nodes and images are created, cloned, resized and deleted. Nothing acknowledged may be lost, no
// healthy node may be fenced, and most writes of the nodes without the mount must be direct.
func TestTortureOnOwnKernels(t *testing.T) { torture(t, readTortureOptions(t)) }

func torture(t *testing.T, o tortureOptions) {
	config := lab.ClusterConfig{OwnKernels: true, Mirror: o.mirror, Front: true, StateSize: 256 * mib}
	o.timings.Apply(&config)
	if o.mirror {
		config.Caches = &lab.CacheConfig{Seed: o.seed}
	}
	if o.hasPowerSwitch() {
		config.Agent = lab.PowerSwitch
	}
	b := newTestClusterOf(t, config, o.duration+2*testLimit)
	b.awaitOwnMembers()
	if o.mirror {
		labtest.Check(t, b.AwaitCurrent(b.ctx, time.Minute))
	}
	b.loadWithLocks(o.pace)
	faultCounts := make([]atomic.Int64, len(b.Nodes))
	var endpoints []load.APIEndpoint
	for i, n := range b.Nodes {
		endpoints = append(endpoints, load.APIEndpoint{Name: n.Name, Client: n.API, FaultCount: &faultCounts[i]})
	}
	metadataLoad := load.NewMetadataLoad(b.ioLoad.Record, lab.ClusterVolume, o.seed, endpoints...)
	metadataLoad.Pace = 5 * o.pace
	if !o.hasPowerSwitch() {
		metadataLoad.FenceWait = o.timings.InFlight
	}
	b.ioLoad.Go(b.ctx, metadataLoad.Run)
	torture := &tortureRun{
		testCluster: b, options: o, random: rand.New(rand.NewPCG(o.seed, 3)), faultCounts: faultCounts,
		counts: map[string]int{}, health: b.watchHealth(),
	}
	torture.run()
	b.finish()
	for _, n := range b.Nodes {
		if err := metadataLoad.Verify(b.ctx, n.API); err != nil {
			t.Errorf("through %s: %v", n.Name, err)
		}
	}
	t.Logf("faults: %v; orders about images: %d done, %d not known", torture.counts, metadataLoad.Done, metadataLoad.Unknown)
	done, unknown := b.locks()
	t.Logf("COMPARE AND WRITE: %d done, %d said to be unknown", done, unknown)
	t.Log(b.ioLoad.Record.Summary(torture.began, time.Now(), nil))
	t.Logf("nodes fenced: %d, healthy ones among them: %d", len(b.fencings()), torture.health.check())
	if !o.mirror {
		torture.writes.check(t)
	}
	b.ejectAndCheck()
}

type tortureRun struct {
	*testCluster
	options     tortureOptions
	random      *rand.Rand
	health      *healthWatch
	writes      writeTally
	faultCounts []atomic.Int64
	counts      map[string]int
	began       time.Time
	outsiders   []*lab.ClusterNode
}

// run cycles through the chosen faults, shuffled each time.
func (t *tortureRun) run() {
	t.began = time.Now()
	faults := t.faults()
	names := slices.Sorted(maps.Keys(faults))
	if t.options.faults != "" {
		names = strings.Split(t.options.faults, ",")
	}
	goesOn := func(done int) bool {
		if t.options.duration == 0 {
			return done < len(names)
		}
		return time.Since(t.began) < t.options.duration
	}
	t.writes.sample(t.testCluster)
	for done := 0; goesOn(done) && !t.t.Failed() && len(t.ioLoad.Record.Errors()) == 0; done++ {
		i := done % len(names)
		if i == 0 {
			t.random.Shuffle(len(names), func(a, b int) { names[a], names[b] = names[b], names[a] })
		}
		f, known := faults[names[i]]
		if !known {
			t.t.Fatalf("no fault %q: there are %v", names[i], slices.Sorted(maps.Keys(faults)))
		}
		t.inject(names[i], f)
		if t.options.mirror {
			t.checkDisks()
		}
		t.writes.sample(t.testCluster)
		time.Sleep(t.between(0, 1500*time.Millisecond))
	}
}

func (t *tortureRun) between(lower, upper time.Duration) time.Duration {
	return lower + time.Duration(t.random.Int64N(int64(upper-lower)))
}

func (t *tortureRun) inject(name string, f nodeFault) {
	coordinator := t.coordinator()
	n := t.Others(coordinator)[t.random.IntN(len(t.Nodes)-1)]
	if t.options.mirror && f.needsCopy {
		n = t.otherCopy(coordinator)
	}
	if t.random.IntN(2) == 0 && !f.sparesCoordinator {
		n = coordinator
	}
	t.t.Logf("%s: %s of %s; %s coordinates", time.Now().Format("15:04:05.000"), name, n.Name, coordinator.Name)
	t.counts[name]++
	if f.hitsAll && !f.harmless {
		t.injectEverywhere(f, n)
		return
	}
	t.countFault(f, n)
	f.run(n)
	t.awaitServing(n)
	if f.harmless {
		t.health.expectOnly()
	} else {
		time.Sleep(t.lease) // its session may still run out
		t.health.expectOnly(n)
	}
	t.countFault(f, n)
	t.ioLoad.FailBack()
}

// countFault marks the start or the end of a fault on the nodes that it hits.
func (t *tortureRun) countFault(f nodeFault, victim *lab.ClusterNode) {
	for i, n := range t.Nodes {
		if n == victim || f.hitsAll {
			t.faultCounts[i].Add(1)
		}
	}
}
