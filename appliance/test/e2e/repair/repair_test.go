package repair

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/bars"
	"lunar/internal/eventually"
	"lunar/internal/seeds"
)

// TestRepairUnderLoad repairs damage, defragments the image and trims the volume while initiators
// write through all nodes. The request goes to a node other than the coordinator. No I/O may fail
// or stall longer than reported, and every node must be redirected during the repair.
func TestRepairUnderLoad(t *testing.T) {
	for _, fs := range fileSystems {
		t.Run(fs.name, func(t *testing.T) { newTestCluster(t, fs, lab.ClusterConfig{Nodes: fs.nodes}).underLoad() })
	}
}

func (b *testCluster) underLoad() {
	t := b.T
	t.Helper()
	b.fragment()
	b.damage()
	b.StartPatientLoad()
	b.AwaitProgress(progress)
	coordinator := b.CurrentCoordinator()
	other := b.Others(coordinator)[0]
	began := time.Now()
	var steps []string
	r, err := b.repair(other, api.Repair{}, func(s api.RepairStep) { steps = append(steps, s.Phase) })
	b.Check(err)
	ended := time.Now()
	t.Logf("%d steps: %+v", len(steps), r)
	if !r.Damaged || !r.Repaired || len(r.Findings) == 0 || r.Coordinator != coordinator.Name || len(steps) < 10 {
		t.Errorf("%+v, %q", r, steps)
	}
	b.awaitDirect(ended)
	b.AwaitProgress(progress)
	if r.Waited() <= 0 || r.Waited() > ended.Sub(began) {
		t.Errorf("a repair of %v reports a stall of %v", ended.Sub(began), r.Waited())
	}
	b.checkReportedStall(began, r.Waited(), 2*r.Waited()+time.Second/2)
	for _, n := range b.Nodes {
		if log, err := os.ReadFile(n.LogPath); err != nil || !bytes.Contains(log, []byte("reasons=Maintenance")) {
			t.Errorf("node %s was not redirected: %v", n.Name, err)
		}
	}
	out, err := lab.Run(b.Ctx, filepath.Join(b.Lab.Bin, "lunarctl"), "--socket", other.Socket,
		"volume", "repair", lab.ClusterVolume, "--check-only", "--offline")
	if err != nil || !strings.Contains(out, b.fs.name+", clean") {
		t.Errorf("after the repair: %v, %s", err, out)
	}
	t.Log(out)

	began = time.Now()
	r, err = b.repair(other, api.Repair{NoCheck: true, Trim: true, Defragment: []string{lab.ClusterImage}}, func(api.RepairStep) {})
	b.Check(err)
	t.Logf("%+v", r)
	if d := r.Defragmented[0]; d.Before < 20 || d.After*2 > d.Before || d.Moved < pieces*mib {
		t.Errorf("%+v", d)
	}
	if r.Trimmed == 0 {
		t.Errorf("nothing was trimmed: %+v", r)
	}
	b.AwaitProgress(progress)
	b.checkReportedStall(began, time.Second, 10*time.Second)
	b.FinishLoad()
	for _, n := range b.Nodes {
		b.verifyFragments(n)
	}
	b.EjectStopAndCheck()
}

// awaitDirect waits until every node's I/O is direct, and holds the time after since against its bar.
func (b *testCluster) awaitDirect(since time.Time) {
	b.T.Helper()
	for _, n := range b.Nodes {
		b.Check(n.AwaitState(b.Ctx, api.Direct, eventually.Limit))
	}
	bars.PromiseWithMargin(b.T, "the return to direct I/O", time.Since(since), 3*time.Second, 10*time.Second)
	b.T.Logf("all nodes are direct %v after the end", time.Since(since).Round(time.Millisecond))
}

// checkReportedStall compares the initiators' longest wait with the reported one. A wait beyond limit fails in
// every tier.
func (b *testCluster) checkReportedStall(began time.Time, printed, limit time.Duration) {
	b.T.Helper()
	now := time.Now()
	late := b.Load.Record.Longest(load.TimerLag, began, now, nil).Took
	for _, kind := range []load.OperationKind{load.Direct, load.Redirected, load.Metadata} {
		o := b.Load.Record.Longest(kind, began, now, nil)
		b.T.Logf("%s: longest %v, through %s; bar %v; this machine late by up to %v", kind, o.Took.Round(time.Millisecond), o.Path,
			printed.Round(time.Millisecond), late.Round(time.Millisecond))
		bars.AtMost(b.T, fmt.Sprint(kind, " I/O"), o.Took, printed+4*late+time.Second)
		bars.Promise(b.T, fmt.Sprint(kind, " I/O"), o.Took, limit+4*late)
	}
	if n := b.Load.Record.Count(load.PathLost); n > 0 {
		b.T.Errorf("%d times an initiator lost its path", n)
	}
}

// TestRepairIsCutOffOnOwnKernels fails the coordinator at a random moment of a repair. Its successor must
// finish the repair before mounting. Nothing acknowledged may be lost, and the file system must be
// clean.
func TestRepairIsCutOffOnOwnKernels(t *testing.T) {
	for _, fs := range fileSystems {
		t.Run(fs.name, func(t *testing.T) {
			if fs.name != "xfs" && os.Getenv("LUNAR_LONG") == "" {
				t.Skip("make suite NAME=repair runs it")
			}
			config := lab.ClusterConfig{OwnKernels: true, Nodes: survivors + 1, Lease: labtest.ExpiringLease().String()}
			newTestCluster(t, fs, config).interruptRepairs()
		})
	}
}

// survivors are a majority of the nodes when one was killed.
const survivors = 2

// interruptRepairs calls interruptRepair for each run.
func (b *testCluster) interruptRepairs() {
	t := b.T
	t.Helper()
	seed := seeds.One(t)
	random := rand.New(rand.NewPCG(seed, 1))
	ended := 0
	for i := range labtest.Runs(1) {
		at := b.fs.before + 1 + random.IntN(b.fs.writes) // a step in which the repair writes
		if i%4 == 3 {
			at = 1 + random.IntN(b.fs.all)
		}
		if b.interruptRepair(at, faults[i%len(faults)]) {
			ended++
		}
	}
	t.Logf("seed %d: of %d repairs that were cut off another node ended %d", seed, labtest.Runs(1), ended)
	b.EjectStopAndCheck()
}

// interruptRepair injects the fault at a step, and reports whether another node had to finish.
func (b *testCluster) interruptRepair(at int, f coordinatorFault) (ended bool) {
	b.T.Helper()
	b.damage()
	b.StartLoad(50 * time.Millisecond)
	b.AwaitProgress(progress)
	coordinator := b.CurrentCoordinator()
	other := b.Others(coordinator)[0]
	request := api.Repair{Wait: true} // on a slow kernel the estimated stall may exceed the default limit
	seen := 0
	b.Harmed[coordinator] = true
	_, err := b.repair(coordinator, request, func(api.RepairStep) {
		if seen++; seen == at {
			b.Check(f.begin(b.Ctx, coordinator))
		}
	})
	if err == nil && seen < at { // the repair finished first
		b.Check(f.begin(b.Ctx, coordinator))
	}
	b.awaitOtherThan(coordinator)
	b.AwaitProgress(progress)
	b.Check(f.end(b.Ctx, coordinator))
	ended = b.hasNewEvent("was interrupted on node " + coordinator.Name + " was completed by node")
	r, err := b.repair(other, request, func(api.RepairStep) {})
	b.Check(err)
	if ended && r.Damaged {
		b.T.Errorf("a repair that another node ended has left damage: %+v", r)
	}
	b.T.Logf("%s at step %d; ended by another node: %v; damage was left: %v", f.name, at, ended, r.Damaged)
	b.FinishLoad()
	clear(b.Harmed)
	return ended
}

// hasNewEvent reports whether the cluster has logged the words since the last call.
func (b *testCluster) hasNewEvent(words string) bool {
	b.T.Helper()
	found := false
	b.Check(b.Nodes[0].API.Log(b.Ctx, lab.ClusterVolume, false, func(e api.Event) error {
		found = found || bytes.Contains([]byte(e.Text), []byte(words)) && e.Time.After(b.eventsReadAt)
		return nil
	}))
	b.eventsReadAt = time.Now()
	return found
}
