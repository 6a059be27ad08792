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
	t := b.t
	t.Helper()
	b.fragment()
	b.damage()
	b.startPatientLoad()
	b.awaitProgress()
	coordinator, err := b.Coordinator(b.ctx)
	labtest.Check(t, err)
	other := b.Others(coordinator)[0]
	began := time.Now()
	var steps []string
	r, err := b.repair(other, api.Repair{}, func(s api.RepairStep) { steps = append(steps, s.Phase) })
	labtest.Check(t, err)
	ended := time.Now()
	t.Logf("%d steps: %+v", len(steps), r)
	if !r.Damaged || !r.Repaired || len(r.Findings) == 0 || r.Coordinator != coordinator.Name || len(steps) < 10 {
		t.Errorf("%+v, %q", r, steps)
	}
	b.awaitDirect(ended)
	b.awaitProgress()
	if r.Waited() <= 0 || r.Waited() > ended.Sub(began) {
		t.Errorf("a repair of %v reports a stall of %v", ended.Sub(began), r.Waited())
	}
	b.checkReportedStall(began, r.Waited(), 2*r.Waited()+time.Second/2)
	for _, n := range b.Nodes {
		if log, err := os.ReadFile(n.LogPath); err != nil || !bytes.Contains(log, []byte("reasons=Maintenance")) {
			t.Errorf("node %s was not redirected: %v", n.Name, err)
		}
	}
	out, err := lab.Run(b.ctx, filepath.Join(b.lab.Bin, "lunarctl"), "--socket", other.Socket,
		"volume", "repair", lab.ClusterVolume, "--check-only", "--offline")
	if err != nil || !strings.Contains(out, b.fs.name+", clean") {
		t.Errorf("after the repair: %v, %s", err, out)
	}
	t.Log(out)

	began = time.Now()
	r, err = b.repair(other, api.Repair{NoCheck: true, Trim: true, Defragment: []string{lab.ClusterImage}}, func(api.RepairStep) {})
	labtest.Check(t, err)
	t.Logf("%+v", r)
	if d := r.Defragmented[0]; d.Before < 20 || d.After*2 > d.Before || d.Moved < pieces*mib {
		t.Errorf("%+v", d)
	}
	if r.Trimmed == 0 {
		t.Errorf("nothing was trimmed: %+v", r)
	}
	b.awaitProgress()
	b.checkReportedStall(began, time.Second, 10*time.Second)
	b.finish()
	for _, n := range b.Nodes {
		b.verifyFragments(n)
	}
	labtest.Check(t, b.Eject(b.ctx))
	labtest.Check(t, b.Stop())
	labtest.Check(t, b.CheckFileSystem(b.ctx))
}

// awaitDirect waits until every node's I/O is direct, and holds the time after since against its bar.
func (b *testCluster) awaitDirect(since time.Time) {
	b.t.Helper()
	for _, n := range b.Nodes {
		labtest.Check(b.t, n.AwaitState(b.ctx, api.Direct, eventually.Limit))
	}
	bars.PromiseWithMargin(b.t, "the return to direct I/O", time.Since(since), 3*time.Second, 10*time.Second)
	b.t.Logf("all nodes are direct %v after the end", time.Since(since).Round(time.Millisecond))
}

// checkReportedStall compares the initiators' longest wait with the reported one. A wait beyond limit fails in
// every tier.
func (b *testCluster) checkReportedStall(began time.Time, printed, limit time.Duration) {
	b.t.Helper()
	now := time.Now()
	late := b.ioLoad.Record.Longest(load.TimerLag, began, now, nil).Took
	for _, kind := range []load.OperationKind{load.Direct, load.Redirected, load.Metadata} {
		o := b.ioLoad.Record.Longest(kind, began, now, nil)
		b.t.Logf("%s: longest %v, through %s; bar %v; this machine late by up to %v", kind, o.Took.Round(time.Millisecond), o.Path,
			printed.Round(time.Millisecond), late.Round(time.Millisecond))
		bars.AtMost(b.t, fmt.Sprint(kind, " I/O"), o.Took, printed+4*late+time.Second)
		bars.Promise(b.t, fmt.Sprint(kind, " I/O"), o.Took, limit+4*late)
	}
	if n := b.ioLoad.Record.Count(load.PathLost); n > 0 {
		b.t.Errorf("%d times an initiator lost its path", n)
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
	t := b.t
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
	labtest.Check(t, b.Eject(b.ctx))
	labtest.Check(t, b.Stop())
	labtest.Check(t, b.CheckFileSystem(b.ctx))
}

// interruptRepair injects the fault at a step, and reports whether another node had to finish.
func (b *testCluster) interruptRepair(at int, f coordinatorFault) (ended bool) {
	b.t.Helper()
	b.damage()
	b.startLoad()
	b.awaitProgress()
	coordinator, err := b.Coordinator(b.ctx)
	labtest.Check(b.t, err)
	other := b.Others(coordinator)[0]
	request := api.Repair{Wait: true} // on a slow kernel the estimated stall may exceed the default limit
	seen := 0
	_, err = b.repair(coordinator, request, func(api.RepairStep) {
		if seen++; seen == at {
			labtest.Check(b.t, f.begin(b.ctx, coordinator))
		}
	})
	if err == nil && seen < at { // the repair finished first
		labtest.Check(b.t, f.begin(b.ctx, coordinator))
	}
	b.awaitOtherThan(coordinator)
	b.awaitProgress()
	labtest.Check(b.t, f.end(b.ctx, coordinator))
	ended = b.hasNewEvent("was interrupted on node " + coordinator.Name + " was completed by node")
	r, err := b.repair(other, request, func(api.RepairStep) {})
	labtest.Check(b.t, err)
	if ended && r.Damaged {
		b.t.Errorf("a repair that another node ended has left damage: %+v", r)
	}
	b.t.Logf("%s at step %d; ended by another node: %v; damage was left: %v", f.name, at, ended, r.Damaged)
	b.finish()
	b.ioLoad = nil
	return ended
}

// hasNewEvent reports whether the cluster has logged the words since the last call.
func (b *testCluster) hasNewEvent(words string) bool {
	b.t.Helper()
	found := false
	labtest.Check(b.t, b.Nodes[0].API.Log(b.ctx, lab.ClusterVolume, false, func(e api.Event) error {
		found = found || bytes.Contains([]byte(e.Text), []byte(words)) && e.Time.After(b.eventsReadAt)
		return nil
	}))
	b.eventsReadAt = time.Now()
	return found
}
