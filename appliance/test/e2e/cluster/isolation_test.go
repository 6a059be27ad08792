package cluster

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/bars"
	"lunar/internal/eventually"
	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// The bars for a node that is isolated from the cluster but not from its initiators.
const (
	unavailableBar = time.Second     // from the cut until it reports that it cannot serve
	answerBar      = time.Second     // for task management and logins
	refuseBar      = time.Second     // from the end of its lease until waiting commands end
	serveBar       = 2 * time.Second // from the cut's end until it serves again
)

// promptLimit applies in every tier to answers that must not wait for the lease, which lasts 6 s in a short run.
const promptLimit = 4 * time.Second

// TestApart cuts a node off the others, but not off its initiators.
func TestApart(t *testing.T) {
	b := newTestClusterOf(t, lab.ClusterConfig{Front: true, Lease: labtest.ExpiringLease().String()}, testLimit)
	for _, fault := range []func(context.Context) error{b.coordinator().Freeze, b.coordinator().Isolate} {
		if err := fault(b.ctx); !errors.Is(err, lab.ErrHostKernel) {
			t.Fatalf("the lab has not protected the host's kernel: %v", err)
		}
	}
	victim := b.Others(b.coordinator())[0]
	b.abandonCommands(victim, b.isolate, 400*time.Millisecond, 100*time.Millisecond)
	b.abandonCommands(victim, b.freeze, 300*time.Millisecond, 0)
	b.awaitHealth()
	// After 7 s, TCP's next retransmission is not due until 12.6 s.
	said, served := b.checkIsolated(b.Others(b.coordinator())[0], 7*time.Second)
	t.Logf("unavailable %v after the cut, serving %v after its end", said, served)
	bars.PromiseWithMargin(t, "serving again", served, serveBar, b.lease+busyMargin)
	b.ejectAndCheck()
}

// outageFunc starts a fault on a node and returns the function that ends it.
type outageFunc func(*lab.ClusterNode) (end func())

func (b *testCluster) isolate(n *lab.ClusterNode) func() {
	labtest.Check(b.t, n.Isolate(b.ctx))
	return func() { labtest.Check(b.t, n.Reconnect(b.ctx)) }
}

func (b *testCluster) freeze(n *lab.ClusterNode) func() {
	labtest.Check(b.t, n.Freeze(b.ctx))
	time.Sleep(100 * time.Millisecond) // a signal takes a moment to stop all threads
	return n.Thaw
}

// kill returns a no-op, because awaitServing restarts the node.
func (b *testCluster) kill(n *lab.ClusterNode) func() {
	n.Kill()
	return func() {}
}

// abandonCommands sends a WRITE, an UNMAP and a COMPARE AND WRITE to a node during its outage,
// drops the sessions after stay, and writes through the coordinator. The outage then continues for
// rest. None of the three commands may reach the disk.
func (b *testCluster) abandonCommands(n *lab.ClusterNode, begin outageFunc, stay, rest time.Duration) {
	t := b.t
	unmap, list := load.Unmap(leaversAt+mib, load.Block)
	commands := [][2][]byte{
		{load.Write(leaversAt, load.Block, false), filled(2)},
		{unmap, list},
		{load.CompareAndWrite(leaversAt+2*mib, load.Block/load.Sector), append(filled(3), filled(2)...)},
	}
	c := b.coordinator()
	elsewhere := load.NewDisk(load.NewLatencyLog(), lab.ClusterTarget, "iqn.2026-01.lunar.test:moved",
		load.Path{Name: c.Name, Portal: c.Portal()})
	defer elsewhere.Close()
	var sessions []*load.Session
	for i, name := range []string{"write", "unmap", "compare"} {
		sessions = append(sessions, b.logIn(slices.Index(b.Nodes, n), name))
		expectGood(t, sessions[i], load.Write(leaversAt+int64(i)*mib, load.Block, false), filled(1), 0)
	}
	end := begin(n)
	for i, s := range sessions {
		labtest.Check(t, s.Begin(commands[i][0], commands[i][1], 0))
	}
	time.Sleep(stay)
	for _, s := range sessions {
		s.Close()
	}
	for i := range commands {
		_, err := elsewhere.Do(b.ctx, load.Direct, load.Write(leaversAt+int64(i)*mib, load.Block, false), filled(3), 0)
		labtest.Check(t, err)
	}
	time.Sleep(rest)
	end()
	b.awaitServing(n)
	time.Sleep(500 * time.Millisecond)
	for i := range commands {
		got, err := elsewhere.Do(b.ctx, load.Direct, load.Read(leaversAt+int64(i)*mib, load.Block), nil, load.Block)
		labtest.Check(t, err)
		if !bytes.Equal(got, filled(3)) {
			t.Errorf("LOST: command %02xh of a session that had ended on %s was made over a newer write", commands[i][0][0], n.Name)
		}
	}
}

// checkIsolated isolates a node other than the coordinator for at least lasts, and checks its
// responses. It returns how soon the node reported itself unavailable, and how soon it served
// again.
func (b *testCluster) checkIsolated(n *lab.ClusterNode, lasts time.Duration) (said, served time.Duration) {
	const unavailable = 3
	t, i := b.t, slices.Index(b.Nodes, n)
	prober, aborts, stays, returns := b.logIn(i, "prober"), b.logIn(i, "aborts"), b.logIn(i, "stays"), b.logIn(i, "returns")
	labtest.Check(t, stays.DeclareMultipath())
	b.isolations++
	hole := holesAt + b.isolations*64<<10 // an overwrite would not wait if the node is granted its block
	end, cut := b.isolate(n), time.Now()
	for _, s := range []*load.Session{aborts, stays, returns} {
		defer s.Close()
		labtest.Check(t, s.Begin(load.Write(hole, load.Block, false), filled(4), 0))
	}
	defer prober.Close()
	time.Sleep(100 * time.Millisecond)
	b.manage(aborts, pdu.AbortTask)
	b.expectPrompt("a login behind a waiting write", func() {
		s, err := load.Login(b.ctx, n.Portal(), lab.ClusterTarget, "iqn.2026-01.lunar.test:returns", uint32(i+1), 10*time.Second)
		labtest.Check(t, err)
		s.Close()
	})
	for ; said == 0; time.Sleep(20 * time.Millisecond) {
		a, err := prober.Do(make([]byte, 6), nil, 0)
		labtest.Check(t, err)
		if load.Unavailable(&a) {
			said = time.Since(cut)
		} else if time.Since(cut) > eventually.Limit {
			t.Fatalf("WRONG ANSWER: TEST UNIT READY: %v, %v after the cut", a.Err(), time.Since(cut))
		}
	}
	bars.PromiseWithMargin(t, "saying that it is unavailable", said, 2*unavailableBar, promptLimit-2*unavailableBar)
	if state := b.groups(prober)[i+1]; state != unavailable {
		t.Errorf("WRONG ANSWER: its own port group is in state %d", state)
	}
	if a, err := stays.Await(); err != nil || a.Status == scsi.Good {
		t.Errorf("a write that waited: %v, %v, after %v", a.Err(), err, time.Since(cut))
	}
	bars.PromiseWithMargin(t, "refusing a write that waited", time.Since(cut), b.lease+refuseBar, busyMargin)
	time.Sleep(time.Until(cut.Add(lasts)))
	b.expectPrompt("a reset", func() { // it cannot reach the other nodes
		if result, err := aborts.Manage(pdu.LUNReset); err != nil || result != pdu.TaskRejected {
			t.Fatalf("WRONG ANSWER: LOGICAL UNIT RESET: result %d, %v", result, err)
		}
	})
	end()
	restoredAt := time.Now()
	b.awaitServing(n)
	return said.Round(time.Millisecond), time.Since(restoredAt).Round(time.Millisecond)
}

func (b *testCluster) manage(s *load.Session, f pdu.TaskFunction) {
	b.expectPrompt("task management", func() {
		if result, err := s.Manage(f); err != nil || result > pdu.TaskNoTask {
			b.t.Fatalf("task management function %d: result %d, %v", f, result, err)
		}
	})
}

func (b *testCluster) expectPrompt(what string, do func()) {
	from := time.Now()
	do()
	bars.PromiseWithMargin(b.t, what, time.Since(from), answerBar, promptLimit-answerBar)
}
