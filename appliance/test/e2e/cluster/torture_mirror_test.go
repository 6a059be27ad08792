package cluster

import (
	"os"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// TestTortureOnMirror is the torture on three servers, of which two have a copy of the volume on a local disk. Both
// copies are current before each fault, and equal at the end.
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
