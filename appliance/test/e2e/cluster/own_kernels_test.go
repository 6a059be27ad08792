package cluster

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// patientLease is for tests on own kernels that are not about a lease's length, and may have to share
// the processors.
const patientLease = "6s"

func skipUnlessLong(t *testing.T) {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=own-kernels runs it")
	}
}

// TestDirectIOOnOwnKernels is the main path: nodes without the mount read and write the disk's sectors, also after
// the volume has moved, and every acknowledged write is there.
func TestDirectIOOnOwnKernels(t *testing.T) {
	b := newTestClusterOf(t, lab.ClusterConfig{OwnKernels: true, Nodes: 2, Lease: "60s"}, testLimit)
	b.loadWithLocks(50 * time.Millisecond)
	b.awaitDirectIO()
	labtest.Check(t, b.Move(b.ctx, b.Others(b.coordinator())[0]))
	b.awaitDirectIO()
	b.finish()
	b.ejectAndCheck()
}

// TestLabOnOwnKernels checks what other tests rely on when each node has a kernel.
func TestLabOnOwnKernels(t *testing.T) {
	began := time.Now()
	b := newTestClusterOf(t, lab.ClusterConfig{
		OwnKernels: true, Front: true, StateSize: 256 * mib, Agent: lab.PowerSwitch, Lease: patientLease,
		Extra: "\n[namespace]\nmount = \"/ClusterStorage\"\n",
	}, testLimit)
	t.Log("serving after", time.Since(began))
	b.awaitOwnMembers()
	b.loadWithLocks(50 * time.Millisecond)
	for _, step := range []struct {
		name string
		run  func(*testCluster)
	}{
		{"direct I/O", (*testCluster).awaitDirectIO},
		{"files", (*testCluster).checkFilesOnNodes},
		{"guard", func(b *testCluster) { labtest.Check(b.t, b.coordinator().KillGuard()) }},
		{"full state disk", (*testCluster).checkFullState},
		{"power switch", (*testCluster).checkPowerSwitch},
		{"direct I/O again", (*testCluster).awaitDirectIO},
	} {
		began := time.Now()
		step.run(b)
		t.Log(step.name, time.Since(began))
	}
	b.finish()
	b.ejectAndCheck()
}

// awaitDirectIO returns when each node has read and written the disk's sectors since the call.
func (b *testCluster) awaitDirectIO() {
	b.ioLoad.FailBack()
	for _, n := range b.Nodes {
		labtest.Check(b.t, n.AwaitState(b.ctx, api.Direct, time.Minute))
		before, err := n.IOCounters(b.ctx)
		labtest.Check(b.t, err)
		labtest.Check(b.t, lab.Poll(time.Minute, func() error {
			time.Sleep(100 * time.Millisecond)
			now, err := n.IOCounters(b.ctx)
			if err == nil && (now.DirectWrites == before.DirectWrites || now.DirectReads == before.DirectReads) {
				err = fmt.Errorf("no direct I/O on %s: %+v, then %+v", n.Name, before, now)
			}
			return err
		}))
	}
}

// checkFilesOnNodes lets each node copy a name from its /ClusterStorage to the lab's folder.
func (b *testCluster) checkFilesOnNodes() {
	list := b.lab.Path("list")
	for _, n := range b.Nodes {
		_, err := n.Run(b.ctx, "sh", "-c", "echo $(hostname) /ClusterStorage/*/*.img >>"+list)
		labtest.Check(b.t, err)
	}
	text, err := os.ReadFile(list)
	labtest.Check(b.t, err)
	want := strings.ReplaceAll("n1 @\nn2 @\nn3 @\n", "@", "/ClusterStorage/"+lab.ClusterImage)
	if string(text) != want {
		b.t.Errorf("the nodes wrote %q, not %q", text, want)
	}
	if _, err := b.Nodes[0].Run(b.ctx, "sh", "-c", "exit 7"); lab.ExitStatus(err) != 7 {
		b.t.Errorf("exit 7 on a node: %v", err)
	}
}

func (b *testCluster) checkFullState() {
	n := b.Others(b.coordinator())[0]
	labtest.Check(b.t, errors.Join(n.FillState(), n.FillState(), n.FreeState()))
}

// checkPowerSwitch stops the coordinator's kernel, so that not even its guard answers.
func (b *testCluster) checkPowerSwitch() {
	n := b.coordinator()
	n.Suspend()
	select {
	case <-n.Exited():
	case <-time.After(time.Minute):
		b.t.Fatal("the suspended coordinator was not powered off")
	}
	b.awaitHealth()
}
