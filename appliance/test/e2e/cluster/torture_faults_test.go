package cluster

import (
	"errors"
	"maps"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

// nodeFault is a fault to inject. Its function returns once the cause is removed.
type nodeFault struct {
	run               func(*lab.ClusterNode)
	sparesCoordinator bool
	harmless          bool // no node may lose its cluster session
	hitsAll           bool // requests to any node may time out
	needsCopy         bool // on a mirror, it hits only a node with a copy
}

func (t *tortureRun) faults() map[string]nodeFault {
	lasting := func(begin outageFunc) nodeFault {
		return nodeFault{run: func(n *lab.ClusterNode) {
			end := begin(n)
			time.Sleep(t.outageLength())
			end()
		}}
	}
	faults := map[string]nodeFault{
		"kill":    lasting(t.kill),
		"stop":    lasting(t.freeze),
		"path":    lasting(t.losePath),
		"network": lasting(t.unplug),
		"power":   lasting(t.powerOff),
		"move":    {run: t.moveUnderLocks, sparesCoordinator: true, harmless: true, needsCopy: true},
		"cut":     {run: t.cutUnderLocks, sparesCoordinator: true},
		"leave":   {run: t.leaveDuringCut, sparesCoordinator: true},
		"stall":   {run: t.leaveDuringStop, sparesCoordinator: true},
		"slow":    {run: t.slowDisk, harmless: true},
		"late":    {run: t.answerOneLate, harmless: true},
		"array":   {run: t.pauseArray, harmless: true, hitsAll: true},
		"full":    {run: t.fillStateDisk},
		"joins":   {run: t.joinConcurrently, harmless: true},

		"switch":   {run: t.rebootSwitch, hitsAll: true},
		"blackout": {run: t.cutAllPower, hitsAll: true},
		"state":    {run: t.stallStateDisks, hitsAll: true},
	}
	if t.options.hasPowerSwitch() {
		faults["suspend"] = lasting(t.suspend)
	} else {
		// A power switch would end a node that is apart. Without one, fencing by lease trusts that a
		// kernel does not stand still for a whole lease with a write in its hands.
		faults["apart"] = nodeFault{run: t.keepIsolated, sparesCoordinator: true}
		faults["suspend"] = nodeFault{run: t.suspendBriefly}
	}
	if t.options.mirror {
		t.addMirrorFaults(faults)
	}
	return faults
}

// outageLength returns how long a fault lasts. Most faults end near the lease's expiry. Without a power switch, one
// in four also lasts through fence.in_flight, so that the others can take over while the node is still away.
func (t *tortureRun) outageLength() time.Duration {
	length := t.between(0, 2*t.lease)
	if !t.options.hasPowerSwitch() && t.random.IntN(4) == 0 {
		length += t.lease + t.options.timings.InFlight
	}
	return length
}

func (b *testCluster) suspend(n *lab.ClusterNode) func() {
	n.Suspend()
	return n.Resume
}

func (t *tortureRun) suspendBriefly(n *lab.ClusterNode) {
	defer t.suspend(n)()
	time.Sleep(t.between(0, t.lease/2))
}

func (t *tortureRun) slowDisk(n *lab.ClusterNode) {
	labtest.Check(t.t, n.SlowPath(t.between(5*time.Millisecond, 200*time.Millisecond)))
	time.Sleep(t.between(time.Second, 5*time.Second))
	labtest.Check(t.t, n.SlowPath(0))
}

// answerOneLate holds one I/O back, but not until an initiator gives its path up.
func (t *tortureRun) answerOneLate(n *lab.ClusterNode) {
	stall := t.between(time.Second, 5*time.Second)
	labtest.Check(t.t, n.StallPath(stall))
	time.Sleep(stall + time.Second)
}

// pauseArray stops the LUN for all nodes. Most pauses make the initiators give their paths up.
func (t *tortureRun) pauseArray(*lab.ClusterNode) {
	labtest.Check(t.t, t.PauseArray())
	time.Sleep(t.between(2*time.Second, 25*time.Second))
	labtest.Check(t.t, t.ResumeArray())
}

func (t *tortureRun) losePath(n *lab.ClusterNode) func() {
	labtest.Check(t.t, n.CutPath())
	return func() { labtest.Check(t.t, n.RestorePath()) }
}

// unplug cuts all networks of a node, including the initiators'.
func (t *tortureRun) unplug(n *lab.ClusterNode) func() {
	labtest.Check(t.t, errors.Join(n.Isolate(t.ctx), n.Host.Cut(t.ctx, t.Front)))
	return func() { labtest.Check(t.t, errors.Join(n.Reconnect(t.ctx), n.Host.Restore(t.ctx, t.Front))) }
}

func (b *testCluster) powerOff(n *lab.ClusterNode) func() {
	labtest.Check(b.t, n.PowerOff(b.ctx))
	return func() {
		b.awaitPowerSwitch(n)
		labtest.Check(b.t, n.PowerOn(b.ctx))
	}
}

// underLocks runs do while the node's lockers always have a command under way.
func (t *tortureRun) underLocks(n *lab.ClusterNode, do func()) {
	for i, l := range t.lockers {
		l.Unpaced.Store(t.Nodes[i%len(t.Nodes)] == n)
		defer l.Unpaced.Store(false)
	}
	time.Sleep(300 * time.Millisecond)
	do()
}

func (t *tortureRun) moveUnderLocks(to *lab.ClusterNode) {
	_, before := t.locks()
	t.underLocks(to, func() { labtest.Check(t.t, t.Move(t.ctx, to)) })
	time.Sleep(500 * time.Millisecond)
	if _, after := t.locks(); after != before {
		t.t.Errorf("a planned move left the outcome of %d COMPARE AND WRITEs unknown", after-before)
	}
}

func (t *tortureRun) cutUnderLocks(n *lab.ClusterNode) {
	var end func()
	t.underLocks(n, func() { end = t.isolate(n) })
	time.Sleep(t.between(500*time.Millisecond, 3*time.Second))
	end()
}

func (t *tortureRun) leaveDuringCut(n *lab.ClusterNode) {
	stay := t.between(20*time.Millisecond, 450*time.Millisecond)
	t.abandonCommands(n, t.isolate, stay, t.between(500*time.Millisecond, 3*time.Second)-stay)
}

func (t *tortureRun) leaveDuringStop(n *lab.ClusterNode) {
	t.abandonCommands(n, t.freeze, t.between(0, 500*time.Millisecond), t.between(0, 500*time.Millisecond))
}

func (t *tortureRun) keepIsolated(n *lab.ClusterNode) {
	said, served := t.checkIsolated(n, t.between(3*time.Second, 11*time.Second))
	t.t.Logf("unavailable %v after the cut, serving %v after its end", said, served)
	bars.PromiseWithMargin(t.t, "serving again", served, serveBar, t.lease+busyMargin)
}

// fillStateDisk expects that no node loses its session, and that lunard starts on the full disk.
func (t *tortureRun) fillStateDisk(n *lab.ClusterNode) {
	before := t.awaitHealth()
	until := time.Now().Add(t.between(4*time.Second, 8*time.Second))
	for ; time.Now().Before(until); time.Sleep(time.Second) {
		labtest.Check(t.t, n.FillState())
	}
	nodes, err := t.Others(n)[0].API.Nodes(t.ctx)
	labtest.Check(t.t, err)
	after := map[string]uint64{}
	for _, o := range nodes {
		after[o.Name] = o.Incarnation
	}
	if !maps.Equal(before, after) {
		t.t.Errorf("the full state disk of %s cost a session: incarnations %v, then %v", n.Name, before, after)
	}
	n.Kill()
	t.awaitServing(n)
	labtest.Check(t.t, n.FreeState())
}

// joinConcurrently joins two nodes at once through the members other than n, and removes them
// again.
func (t *tortureRun) joinConcurrently(n *lab.ClusterNode) {
	var joins []api.Join
	for i, member := range t.Nodes {
		if member == n {
			continue
		}
		if k := len(joins); k < len(t.outsiders) {
			labtest.Check(t.t, t.outsiders[k].Start(t.ctx))
		} else {
			o, err := t.StartNonMember(t.ctx, k)
			labtest.Check(t.t, err)
			t.outsiders = append(t.outsiders, o)
		}
		token, err := member.API.NewToken(t.ctx, api.NewToken{})
		labtest.Check(t.t, err)
		joins = append(joins, api.Join{Address: t.Network.Address(byte(i + 1)).String(), Token: token.Token})
	}
	var joining sync.WaitGroup
	errs := make([]error, len(joins))
	for k, o := range t.outsiders {
		joining.Go(func() { _, errs[k] = o.API.JoinCluster(t.ctx, joins[k]) })
	}
	joining.Wait()
	labtest.Check(t.t, errors.Join(errs...))
	for _, o := range t.outsiders {
		labtest.Check(t.t, o.API.LeaveCluster(t.ctx, api.Leave{}))
		labtest.Check(t.t, o.Lunard.Stop())
	}
}
