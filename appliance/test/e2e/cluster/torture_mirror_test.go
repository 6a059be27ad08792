package cluster

import (
	"os"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/vdisk"
)

// TestTortureOnMirror is the torture on three servers, of which two have a copy of the volume on a local disk. After
// each fault, every current disk must have every acknowledged write, and the copies must become current and equal.
func TestTortureOnMirror(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=mirror runs it")
	}
	o := readTortureOptions(t)
	o.mirror = true
	torture(t, o)
}

// addMirrorFaults adds the faults that only a mirror has.
func (t *tortureRun) addMirrorFaults(faults map[string]nodeFault) {
	faults["link"] = nodeFault{run: t.cutMirrorLink, harmless: true, needsCopy: true}
	faults["relapse"] = nodeFault{run: t.loseReturningCopy, sparesCoordinator: true, needsCopy: true}
	faults["gates"] = nodeFault{run: t.killGates, needsCopy: true}
	faults["hang"] = nodeFault{run: t.landWriteLate, harmless: true, needsCopy: true}
	faults["no-database"] = nodeFault{run: t.failDiskWithoutDatabase, hitsAll: true, needsCopy: true}
}

// checkDisks reads the disks themselves, beside the load.
func (t *tortureRun) checkDisks() {
	ledger, asked := t.ioLoad.Ledger(), t.Copies[0].Node
	t.awaitServing(asked) // it then knows of the drops that preceded those writes
	labtest.Check(t.t, ledger.CheckCurrentDisks(t.ctx, t.Cluster, asked))
	labtest.Check(t.t, t.AwaitCurrent(t.ctx, time.Minute))
	labtest.Check(t.t, t.AwaitEqualCopies(20*time.Second))
}

func (t *tortureRun) killGates(n *lab.ClusterNode) {
	labtest.Check(t.t, n.SignalGates(syscall.SIGKILL))
	time.Sleep(t.between(2*time.Second, 4*time.Second))
}

// landWriteLate holds a write back until its copy has been dropped, and newer writes have passed it.
func (t *tortureRun) landWriteLate(n *lab.ClusterNode) {
	stall := t.between(5*time.Second, 20*time.Second)
	labtest.Check(t.t, n.Stall(vdisk.Stall{For: stall, Containing: []byte("LUNR")}))
	time.Sleep(stall + time.Second)
}

// failDiskWithoutDatabase leaves a failed copy current, because nobody can record its failure.
func (t *tortureRun) failDiskWithoutDatabase(n *lab.ClusterNode) {
	t.onAll(func(o *lab.ClusterNode) error { return o.CutDatabase(t.ctx) })
	end := t.losePath(n)
	time.Sleep(t.between(time.Second, 2*t.lease))
	labtest.Check(t.t, t.ioLoad.Ledger().CheckDisk(n.Disks[0]))
	end()
	t.onAll(func(o *lab.ClusterNode) error { return o.ReconnectDatabase(t.ctx) })
	t.restartKilled()
}

func (t *tortureRun) cutMirrorLink(n *lab.ClusterNode) {
	labtest.Check(t.t, n.CutMirrorLink(t.ctx))
	time.Sleep(t.between(0, 3*t.lease))
	labtest.Check(t.t, n.RestoreMirrorLink(t.ctx))
}

// loseReturningCopy powers a node off while its slow disk catches up.
func (t *tortureRun) loseReturningCopy(n *lab.ClusterNode) {
	labtest.Check(t.t, n.CutMirrorLink(t.ctx))
	time.Sleep(3 * t.lease)
	labtest.Check(t.t, n.SlowPath(200*time.Millisecond))
	labtest.Check(t.t, n.RestoreMirrorLink(t.ctx))
	time.Sleep(t.between(time.Second, 4*time.Second))
	powerOn := t.powerOff(n)
	labtest.Check(t.t, n.SlowPath(0))
	powerOn()
}

// otherCopy returns the node with a copy that is not n.
func (t *tortureRun) otherCopy(n *lab.ClusterNode) *lab.ClusterNode {
	if t.Copies[0].Node == n {
		return t.Copies[1].Node
	}
	return t.Copies[0].Node
}
