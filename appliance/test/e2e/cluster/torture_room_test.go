package cluster

import (
	"errors"
	"sync"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// This file has the torture's faults that hit all nodes at once.

func (t *tortureRun) onAll(do func(*lab.ClusterNode) error) {
	errs := make([]error, len(t.Nodes))
	var all sync.WaitGroup
	for i, n := range t.Nodes {
		all.Go(func() { errs[i] = do(n) })
	}
	all.Wait()
	labtest.Check(t.t, errors.Join(errs...))
}

// restartKilled starts the daemons that their guards have killed, or kill within a lease. They need each other's votes.
func (t *tortureRun) restartKilled() {
	t.onAll(func(n *lab.ClusterNode) error { return n.RestartIfExited(t.ctx, t.lease+time.Second) })
}

func (t *tortureRun) rebootSwitch(*lab.ClusterNode) {
	t.onAll(func(n *lab.ClusterNode) error { return n.Isolate(t.ctx) })
	time.Sleep(t.between(time.Second, 12*time.Second))
	t.onAll(func(n *lab.ClusterNode) error { return n.Reconnect(t.ctx) })
	t.restartKilled()
}

func (t *tortureRun) stallStateDisks(*lab.ClusterNode) {
	length := t.between(time.Second, 10*time.Second)
	t.onAll(func(n *lab.ClusterNode) error { n.StallState(length); return nil })
	t.restartKilled()
}

func (t *tortureRun) cutAllPower(last *lab.ClusterNode) {
	t.onAll(func(n *lab.ClusterNode) error { return n.PowerOff(t.ctx) })
	delay := t.between(0, 15*time.Second)
	t.onAll(func(n *lab.ClusterNode) error {
		if n == last {
			time.Sleep(delay)
		}
		return n.PowerOn(t.ctx)
	})
}

// injectEverywhere runs a fault through which every node may lose its session, but none may be powered off.
func (t *tortureRun) injectEverywhere(f nodeFault, n *lab.ClusterNode) {
	t.PowerOffs()
	t.countFault(f, n)
	f.run(n)
	t.health.expectOnly(t.Nodes...)
	t.countFault(f, n)
	if off := t.PowerOffs(); len(off) > 0 {
		t.t.Errorf("healthy nodes were powered off: %v", off)
	}
	t.ioLoad.FailBack()
}
