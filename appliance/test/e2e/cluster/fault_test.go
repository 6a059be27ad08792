package cluster

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/fence/guard"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/bars"
)

// TestMove moves the volume between nodes on request.
func TestMove(t *testing.T) {
	b := newTestCluster(t, 3)
	b.startLoad()
	time.Sleep(time.Second)
	for _, to := range []int{1, 2, 0} {
		w := b.beginInterval()
		labtest.Check(t, b.Move(b.ctx, b.Nodes[to]))
		t.Logf("moved to %s within %v", b.Nodes[to].Name, time.Since(w.from).Round(time.Millisecond))
		time.Sleep(700 * time.Millisecond)
		w.checkBar(load.Redirected, 300*time.Millisecond, nil)
		w.checkBar(load.Direct, 300*time.Millisecond, nil)
	}
	b.finish()
	b.ejectAndCheck()
}

// The bars of a coordinator's death.
const (
	// directBar is for overwrites while the coordinator stays. The nodes of a lab share a kernel
	// and redirect them, so they wait for a takeover as all other I/O does.
	directBar   = 100 * time.Millisecond
	failoverBar = 3 * time.Second
)

// newFencingCluster returns a cluster under load for a test in which only fencing keeps two nodes from mounting the
// volume at once. That must not happen on the host's kernel, so each node has its own.
func newFencingCluster(t *testing.T, lease string) *testCluster {
	t.Helper()
	b := newTestClusterOf(t, lab.ClusterConfig{OwnKernels: true, Lease: lease}, testLimit)
	b.awaitOwnMembers()
	b.loadWithLocks(50 * time.Millisecond)
	return b
}

// TestCoordinatorDiesOnOwnKernels ends the coordinator in three ways and brings it back each time.
func TestCoordinatorDiesOnOwnKernels(t *testing.T) {
	b := newFencingCluster(t, labtest.ExpiringLease().String())
	for _, death := range []struct {
		name string
		end  func(*lab.ClusterNode) error
		back func(*lab.ClusterNode) error
		bar  time.Duration
	}{
		{"kill -9", func(n *lab.ClusterNode) error { n.Kill(); return nil },
			func(n *lab.ClusterNode) error { return n.Restart(b.ctx) }, failoverBar},
		{"machine off", func(n *lab.ClusterNode) error { return n.PowerOff(b.ctx) },
			func(n *lab.ClusterNode) error { return n.PowerOn(b.ctx) }, failoverBar + 2*time.Second},
		{"SIGSTOP", func(n *lab.ClusterNode) error { return n.Freeze(b.ctx) }, b.thaw, failoverBar},
	} {
		b.ioLoad.FailBack()
		time.Sleep(time.Second)
		dead, err := b.Coordinator(b.ctx)
		labtest.Check(t, err)
		w := b.beginInterval()
		labtest.Check(t, death.end(dead))
		b.awaitSuccessor(dead)
		t.Logf("%s of coordinator %s: another one after %v", death.name, dead.Name, time.Since(w.from).Round(time.Millisecond))
		time.Sleep(time.Second)
		w.checkBar(load.Direct, death.bar, exceptNode(dead))
		w.checkBar(load.Redirected, death.bar, exceptNode(dead))
		labtest.Check(t, death.back(dead))
		t.Logf("%s: %s is back %v after its end", death.name, dead.Name, time.Since(w.from).Round(time.Millisecond))
	}
	b.finish()
	b.ejectAndCheck()
}

// TestMachineOff powers off a node that is both coordinator and database leader. No guard is left
// to prove its end, and the database needs a new leader. LUNAR_RUNS sets the number of runs.
func TestMachineOff(t *testing.T) {
	runs := labtest.Runs(1)
	config := lab.ClusterConfig{Lease: labtest.ExpiringLease().String()}
	b := newTestClusterOf(t, config, testLimit+time.Duration(runs)*20*time.Second)
	b.startLoad()
	for range runs {
		b.ioLoad.FailBack()
		time.Sleep(time.Second)
		dead, err := b.MoveToLeader(b.ctx)
		labtest.Check(t, err)
		time.Sleep(time.Second)
		w := b.beginInterval()
		labtest.Check(t, dead.PowerOff(b.ctx))
		b.awaitSuccessor(dead)
		t.Logf("%s, coordinator and leader, is off: another coordinator after %v", dead.Name, time.Since(w.from).Round(time.Millisecond))
		time.Sleep(time.Second)
		w.checkBar(load.Direct, failoverBar, exceptNode(dead))
		w.checkBar(load.Redirected, failoverBar, exceptNode(dead))
		labtest.Check(t, dead.PowerOn(b.ctx))
	}
	b.finish()
	b.ejectAndCheck()
}

// TestFailoverAfterLongLoad kills a coordinator whose log would be at its longest with XFS's default writeback interval.
func TestFailoverAfterLongLoad(t *testing.T) {
	if !bars.Enforced() {
		t.Skip("make suite NAME=cluster runs it")
	}
	const loadTime, killBar = 24800 * time.Millisecond, time.Second // shortly before a writeback of the short interval
	b := newTestCluster(t, 3)
	b.startLoad()
	dead := b.Nodes[1]
	labtest.Check(t, b.Move(b.ctx, dead)) // the interval begins with the mount
	time.Sleep(loadTime)
	w := b.beginInterval()
	dead.Kill()
	b.awaitSuccessor(dead)
	time.Sleep(time.Second)
	labtest.Check(t, dead.Restart(b.ctx))
	b.finish()
	w.checkBar(load.Redirected, killBar, exceptNode(dead))
	b.ejectAndCheck()
}

// TestGuardDiesOnOwnKernels kills the coordinator's guard. The daemon must start a new one and hand
// it its mounts and devices. When the daemon is then killed, the new guard must give the proof.
func TestGuardDiesOnOwnKernels(t *testing.T) {
	skipUnlessLong(t)
	b := newFencingCluster(t, lab.DefaultLease)
	time.Sleep(time.Second)
	coordinator, err := b.Coordinator(b.ctx)
	labtest.Check(t, err)
	w := b.beginInterval()
	labtest.Check(t, coordinator.KillGuard())
	labtest.Check(t, lab.Poll(10*time.Second, func() error { // the new one answers
		conn, err := net.DialTimeout("tcp", net.JoinHostPort(coordinator.Address, strconv.Itoa(guard.Port)), time.Second)
		if err == nil {
			err = conn.Close()
		}
		return err
	}))
	w.checkBar(load.Redirected, failoverBar, nil)
	w = b.beginInterval()
	coordinator.Kill()
	next := b.awaitSuccessor(coordinator)
	t.Logf("kill -9 under the new guard: another coordinator after %v", time.Since(w.from).Round(time.Millisecond))
	proof := ""
	labtest.Check(t, lab.Poll(10*time.Second, func() error {
		err := next.API.Log(b.ctx, "", false, func(e api.Event) error {
			if e.Kind == "node.fenced" && strings.Contains(e.Text, "node "+coordinator.Name+" ") {
				proof = e.Text
			}
			return nil
		})
		if err == nil && proof == "" {
			err = errors.New("the log does not tell of the fencing")
		}
		return err
	}))
	if !strings.Contains(proof, "its guard confirmed the stop") {
		t.Errorf("the new guard proved nothing: %s", proof)
	}
	labtest.Check(t, coordinator.Restart(b.ctx))
	b.finish()
	b.ejectAndCheck()
}

// awaitSuccessor waits until another node coordinates.
func (b *testCluster) awaitSuccessor(dead *lab.ClusterNode) *lab.ClusterNode {
	b.t.Helper()
	others := &lab.Cluster{Nodes: b.Others(dead)}
	var next *lab.ClusterNode
	labtest.Check(b.t, lab.Poll(20*time.Second, func() (err error) {
		next, err = others.Coordinator(b.ctx)
		return err
	}))
	return next
}

// thaw resumes a frozen node. Either its guard has killed it, or it notices its lost membership.
func (b *testCluster) thaw(n *lab.ClusterNode) error {
	time.Sleep(time.Second)
	n.Thaw()
	return n.RestartIfExited(b.ctx, 2*time.Second)
}

// TestPathCut cuts and restores the path to the LUN of a node other than the coordinator.
func TestPathCut(t *testing.T) {
	b := newTestCluster(t, 3)
	b.startLoad()
	time.Sleep(time.Second)
	coordinator, err := b.Coordinator(b.ctx)
	labtest.Check(t, err)
	victim := b.Others(coordinator)[0]
	b.cutPath(victim)
	if now, err := b.Coordinator(b.ctx); err != nil || now != coordinator {
		t.Errorf("the coordinator was %s and is %v (%v): its path was not the one cut", coordinator.Name, now, err)
	}
	b.finish()
	b.ejectAndCheck()
}

// TestCoordinatorLosesPathOnOwnKernels cuts the coordinator's path to the LUN, and restores it after another node has
// mounted the volume.
func TestCoordinatorLosesPathOnOwnKernels(t *testing.T) {
	b := newFencingCluster(t, lab.DefaultLease)
	coordinator := b.coordinator()
	time.Sleep(time.Second)
	w := b.beginInterval()
	labtest.Check(t, coordinator.CutPath())
	next := b.awaitSuccessor(coordinator)
	labtest.Check(t, coordinator.AwaitState(b.ctx, api.Redirected, 5*time.Second))
	t.Logf("path of coordinator %s cut: %s coordinates, and it is redirected, after %v",
		coordinator.Name, next.Name, time.Since(w.from).Round(time.Millisecond))
	time.Sleep(time.Second)
	w.checkBar(load.Direct, failoverBar, exceptNode(coordinator))
	w.checkBar(load.Redirected, failoverBar, nil)
	b.restorePath(coordinator)
	b.finish()
	b.ejectAndCheck()
}

// cutPath checks that only the node without a path is redirected, and that it is soon direct again.
func (b *testCluster) cutPath(victim *lab.ClusterNode) {
	b.t.Helper()
	w := b.beginInterval()
	labtest.Check(b.t, victim.CutPath())
	labtest.Check(b.t, victim.AwaitState(b.ctx, api.Redirected, 5*time.Second))
	b.t.Logf("path of %s cut: redirected after %v", victim.Name, time.Since(w.from).Round(time.Millisecond))
	// A lab cuts a path by shrinking the device. I/O may fail before the node has looked at its size.
	labtest.Check(b.t, lab.Poll(5*time.Second, func() error {
		_, reason, err := victim.State(b.ctx)
		if err == nil && !strings.Contains(reason, "the LUN shrank") {
			err = fmt.Errorf("node %s is redirected for reason %q", victim.Name, reason)
		}
		return err
	}))
	time.Sleep(500 * time.Millisecond)
	for _, n := range b.Others(victim) {
		labtest.Check(b.t, n.AwaitState(b.ctx, api.Direct, 5*time.Second))
	}
	w.checkBar(load.Direct, directBar, exceptNode(victim))
	w.checkBar(load.Direct, time.Second, nil) // the victim's own, re-issued through the coordinator
	b.restorePath(victim)
}

const restoreBar = 2 * time.Second

func (b *testCluster) restorePath(n *lab.ClusterNode) {
	b.t.Helper()
	w := b.beginInterval()
	labtest.Check(b.t, n.RestorePath())
	labtest.Check(b.t, n.AwaitState(b.ctx, api.Direct, 2*restoreBar))
	took := time.Since(w.from)
	late := b.ioLoad.Record.Longest(load.TimerLag, w.from, time.Now(), nil).Took
	b.t.Logf("path of %s back: direct after %v; bar %v", n.Name, took.Round(time.Millisecond), restoreBar)
	bars.PromiseWithMargin(b.t, "the return to direct I/O", took, restoreBar+late, busyMargin)
}

// TestFollowerLosesNetwork isolates a node other than the coordinator until its lease expires.
// After reconnecting, the same daemon must work fully under a new cluster session.
func TestFollowerLosesNetwork(t *testing.T) {
	lease := labtest.ExpiringLease()
	b := newTestClusterOf(t, lab.ClusterConfig{Lease: lease.String()}, testLimit)
	b.startLoad()
	time.Sleep(time.Second)
	coordinator, err := b.Coordinator(b.ctx)
	labtest.Check(t, err)
	victim := b.Others(coordinator)[0]
	w := b.beginInterval()
	labtest.Check(t, victim.CutNetwork(b.ctx))
	time.Sleep(lease + 2500*time.Millisecond)
	w.checkBar(load.Direct, directBar, exceptNode(victim))
	labtest.Check(t, victim.RestoreNetwork(b.ctx))
	w = b.beginInterval()
	labtest.Check(t, victim.RestartIfExited(b.ctx, 2*time.Second))
	labtest.Check(t, victim.AwaitState(b.ctx, api.Direct, 5*time.Second))
	_, err = victim.API.CreateImage(b.ctx, api.CreateImage{Image: lab.ClusterVolume + "/by-" + victim.Name, Size: mib})
	labtest.Check(t, err)
	took := time.Since(w.from)
	t.Logf("%s: direct, and did as it was told, %v after its network was back", victim.Name, took.Round(time.Millisecond))
	bars.PromiseWithMargin(t, "the node's return", took, 8*time.Second, b.lease+busyMargin)
	b.ioLoad.FailBack()
	time.Sleep(time.Second)
	b.finish()
	b.ejectAndCheck()
}
