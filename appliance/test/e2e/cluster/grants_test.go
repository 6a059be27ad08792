package cluster

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/bars"
)

// grantEvent is something that happens while two nodes overwrite blocks that they are granted.
type grantEvent struct {
	name        string
	coordinator bool // it hits the coordinator
	begin       func(*testCluster, *lab.ClusterNode) (end func())
}

var (
	volumeMoved       = grantEvent{"volume move", true, (*testCluster).moveAway}
	coordinatorKilled = grantEvent{"kill -9 of the coordinator", true, (*testCluster).kill}
	coordinatorOff    = grantEvent{"power off of the coordinator", true, (*testCluster).powerOff}

	grantEvents = []grantEvent{
		volumeMoved,
		coordinatorKilled,
		coordinatorOff,
		{"kill -9 of another node", false, (*testCluster).kill},
		{"power off of another node", false, (*testCluster).powerOff},
	}
)

func (b *testCluster) moveAway(n *lab.ClusterNode) func() { return b.moveTo(b.Others(n)[0]) }

// TestOverwritesOutliveTheCoordinatorOnOwnKernels shows that a grant needs no coordinator.
func TestOverwritesOutliveTheCoordinatorOnOwnKernels(t *testing.T) {
	b := newGrantCluster(t, patientLease)
	health := b.watchHealth()
	for _, e := range []grantEvent{coordinatorKilled, coordinatorOff} {
		victim := b.coordinator()
		p := b.measureWithGrants(e, victim)
		t.Logf("%s: %+v", e.name, p)
		if p.unattended == 0 {
			t.Errorf("%s: a node overwrote nothing until there was a successor", e.name)
		}
		// Grants end with the term, so each node may redirect a write while it asks the successor for them.
		if int(p.counted.DirectWrites) < p.overwrites-len(b.Others(victim)) {
			t.Errorf("%s: too few of %d overwrites were direct: %+v", e.name, p.overwrites, p.counted)
		}
		health.expectOnly(victim)
	}
	b.ejectAndCheck()
}

// plannedMoveBar is for the median stall by a planned move.
const plannedMoveBar = 500 * time.Millisecond

// TestPausesWithGrants is TestPauses for nodes with kernels of their own, and a power switch as their
// fence agent. LUNAR_LEASE replaces the default lease. Only the move has a bar, since such nodes are slow.
func TestPausesWithGrants(t *testing.T) {
	runs, _ := strconv.Atoi(os.Getenv("LUNAR_PAUSES"))
	if runs <= 0 {
		t.Skip("make suite NAME=pauses runs it")
	}
	table := fmt.Sprintf("| median / worst of %d runs | longest overwrite, ms | UNMAP, ms | "+
		"overwrites of a node while none coordinates |\n|---|---|---|---|\n", runs)
	for _, e := range grantEvents {
		t.Run(e.name, func(t *testing.T) {
			b := newGrantCluster(t, cmp.Or(os.Getenv("LUNAR_LEASE"), "2s"))
			var overwrite, unmap, unattended []int64
			for run := range runs {
				victim := b.coordinator()
				if !e.coordinator {
					victim = b.Others(victim)[run%2]
				}
				p := b.measureWithGrants(e, victim)
				t.Logf("%+v", p)
				overwrite, unmap = append(overwrite, p.longest.Milliseconds()), append(unmap, p.unmap.Milliseconds())
				unattended = append(unattended, int64(p.unattended))
				b.awaitHealth()
			}
			b.ejectAndCheck()
			if e.name == volumeMoved.name {
				stall := max(labtest.Median(overwrite), labtest.Median(unmap))
				bars.AtMost(t, "the median stall", time.Duration(stall)*time.Millisecond, plannedMoveBar)
			}
			count := "–"
			if e.coordinator && e.name != volumeMoved.name {
				count = fmt.Sprint(labtest.Median(unattended), " / ", slices.Min(unattended))
			}
			table += fmt.Sprintf("| %s | %d / %d | %d / %d | %s |\n", e.name,
				labtest.Median(overwrite), slices.Max(overwrite), labtest.Median(unmap), slices.Max(unmap), count)
		})
	}
	fmt.Print(table)
}

func newGrantCluster(t *testing.T, lease string) *testCluster {
	b := newTestClusterOf(t, lab.ClusterConfig{OwnKernels: true, Agent: lab.PowerSwitch, Lease: lease}, 3*testLimit)
	b.awaitOwnMembers()
	return b
}

// grantPause is what an event meant to the two nodes that it did not hit.
type grantPause struct {
	overwrites int            // of both
	counted    lab.IOCounters // their writes, by the nodes' counters
	longest    time.Duration  // of the overwrites
	// unattended counts the overwrites that began after the event and ended before another node had the
	// volume mounted, on the node that had fewer.
	unattended int
	unmap      time.Duration // from the event to the end of an UNMAP of a block that the victim was granted
}

// Far enough apart that no recall for one of them touches another.
const (
	overwritesAt   = 0
	overwritesStep = 64 * mib
	victimsAt      = 224 * mib
)

// measureWithGrants lets an event happen, and afterwards verifies each overwrite through all nodes.
func (b *testCluster) measureWithGrants(e grantEvent, victim *lab.ClusterNode) (p grantPause) {
	others := b.Others(victim)
	var writers []*overwriter
	for i, n := range others {
		writers = append(writers, b.newOverwriter(n, overwritesAt+int64(i)*overwritesStep))
	}
	b.newOverwriter(victim, victimsAt).disk.Close()
	unmapper := b.diskAt(others[0], "unmapper")
	b.mustDo(unmapper, load.Read(victimsAt, load.Block), nil, load.Block)
	before := []lab.IOCounters{b.counters(others[0]), b.counters(others[1])}
	stop, running := make(chan struct{}), new(sync.WaitGroup)
	for _, w := range writers {
		running.Go(func() { w.run(b, stop) })
	}
	finish := sync.OnceFunc(func() { close(stop); running.Wait() })
	defer finish()
	time.Sleep(300 * time.Millisecond)
	from := time.Now()
	end := e.begin(b, victim)
	happened := time.Now()
	cdb, list := load.Unmap(victimsAt, load.Block)
	b.mustDo(unmapper, cdb, list, 0)
	p.unmap = time.Since(from).Round(time.Millisecond)
	time.Sleep(500 * time.Millisecond)
	finish()
	var unattended []int
	for i, w := range writers {
		now := b.counters(others[i])
		p.counted.DirectWrites += now.DirectWrites - before[i].DirectWrites
		p.counted.RedirectedWrites += now.RedirectedWrites - before[i].RedirectedWrites
		p.overwrites, p.longest = p.overwrites+len(w.done), max(p.longest, w.longest())
		unattended = append(unattended, w.between(happened, lastMount(others)))
	}
	p.unattended = slices.Min(unattended)
	end()
	b.awaitServing(victim)
	for _, w := range writers {
		w.verify(b)
	}
	return p
}

var mountedLine = regexp.MustCompile(`time=(\S+) level=INFO msg="volume mounted"`)

// lastMount returns when one of the nodes has last mounted the volume. Their clocks are this machine's.
func lastMount(nodes []*lab.ClusterNode) (last time.Time) {
	for _, n := range nodes {
		for _, m := range mountedLine.FindAllStringSubmatch(n.Log(), -1) {
			if at, _ := time.Parse(time.RFC3339, m[1]); at.After(last) {
				last = at
			}
		}
	}
	return last
}
