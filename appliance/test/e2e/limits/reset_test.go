package limits

import (
	"bytes"
	"errors"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

const (
	senseReset     = 0x062903
	sensePreempted = 0x062A05
)

// A reset ends the LUN's commands on all its paths. A host that has the response writes newer data, which the
// writes that a limit holds on another node must not replace.
func TestResetEndsCommandsOnEveryNode(t *testing.T) {
	b := newTestCluster(t, lab.ClusterConfig{Nodes: 2})
	older, newer := bytes.Repeat([]byte{1}, load.Block), bytes.Repeat([]byte{2}, load.Block)
	holder := b.Nodes[0]
	for i, x := range []struct {
		function pdu.TaskFunction
		through  *lab.ClusterNode
	}{
		{pdu.LUNReset, holder}, {pdu.LUNReset, b.Nodes[1]},
		{pdu.TargetWarmReset, b.Nodes[1]}, {pdu.ClearTaskSet, b.Nodes[1]},
	} {
		slow, other := b.login(holder, lab.ClusterTarget), b.login(x.through, lab.ClusterTarget)
		at := int64(i+1) * mib
		b.setLimit(api.IOLimit{IOPS: 20})
		b.holdWrite(holder, slow, load.Write(at, load.Block, false), older)
		b.manage(other, x.function, pdu.TaskComplete)
		b.run(other, load.Write(at, load.Block, true), newer, 0)
		b.clearLimit()
		eventually.True(t, "the held commands have ended", func() bool { return b.inFlight(holder) == 0 })
		if !bytes.Equal(b.run(other, load.Read(at, load.Block), nil, load.Block), newer) {
			t.Errorf("after function %d through %s, an older write through %s has replaced an acknowledged write",
				x.function, x.through.Name, holder.Name)
		}
	}
}

// With the default modes, a host on another node gets a response to each command that a reset ends. Linux would
// answer a timeout with a reset of its own.
func TestResetAnswersBystanders(t *testing.T) {
	const writes = 60
	b := newTestCluster(t, lab.ClusterConfig{Nodes: 2})
	bystander, other := b.login(b.Nodes[0], lab.ClusterTarget), b.login(b.Nodes[1], lab.ClusterTarget)
	b.setLimit(api.IOLimit{IOPS: 20})
	for aborted, deadline := 0, time.Now().Add(eventually.Limit); aborted == 0; { // the limit applies with a delay
		if time.Now().After(deadline) {
			t.Fatal("no write has ended with TASK ABORTED")
		}
		for range writes {
			labtest.Check(t, bystander.Begin(load.Write(0, load.Block, false), make([]byte, load.Block), 0))
		}
		b.manage(other, pdu.LUNReset, pdu.TaskComplete)
		for range writes {
			a, err := bystander.Await()
			labtest.Check(t, err)
			if a.Status == scsi.TaskAborted {
				aborted++
			}
		}
	}
}

// A reset waits until a node that is cut off can no longer write. That node performs the reset when it returns.
func TestResetWaitsForAnUnreachableNode(t *testing.T) {
	x := newOutage(t)
	x.during(senseReset, func() { x.manage(x.other, pdu.LUNReset, pdu.TaskComplete) })
}

func TestPreemptAndAbortWaitsForAnUnreachableNode(t *testing.T) {
	const victimKey, ownKey = 1, 2
	x := newOutage(t)
	reserveOut := func(s *load.Session, action byte, key, serviceKey uint64) {
		cdb, list := load.ReserveOut(action, load.WriteExclusiveRO, key, serviceKey)
		x.run(s, cdb, list, 0)
	}
	reserveOut(x.stranded, load.PRRegister, 0, victimKey)
	reserveOut(x.other, load.PRRegister, 0, ownKey)
	x.during(sensePreempted, func() { reserveOut(x.other, load.PRPreemptAbort, ownKey, victimKey) })
}

// outage is a cluster with a session on a node that will be cut off, and a session on the coordinator.
type outage struct {
	*testCluster
	lost            *lab.ClusterNode
	stranded, other *load.Session
}

func newOutage(t *testing.T) *outage {
	b := newTestCluster(t, lab.ClusterConfig{Front: true, Lease: labtest.ExpiringLease().String()})
	coordinator, err := b.Coordinator(b.ctx)
	labtest.Check(t, err)
	lost := b.Others(coordinator)[0]
	return &outage{b, lost, b.login(lost, lab.ClusterTarget), b.login(coordinator, lab.ClusterTarget)}
}

// during cuts the node off from the cluster while abort runs. After its return the node has to report the unit
// attention before it executes a command.
func (x *outage) during(attention uint32, abort func()) {
	t, cut := x.t, time.Now()
	labtest.Check(t, x.lost.Isolate(x.ctx))
	abort()
	// The node's last renewal was less than a third of its lease before the cut.
	took, least := time.Since(cut), labtest.ExpiringLease()*2/3+volume.MaxWriteWait
	t.Logf("the response came %v after the cut", took.Round(time.Millisecond))
	if took < least {
		t.Errorf("the response came %v after the cut, but the node's writes may begin for %v", took, least)
	}
	labtest.Check(t, x.lost.Reconnect(x.ctx))
	var senses []uint32
	eventually.True(t, "the node serves again", func() bool {
		a, err := x.stranded.Do(load.Read(0, load.Block), nil, load.Block)
		labtest.Check(t, err)
		if a.Key() == unitAttention {
			senses = append(senses, a.Sense)
		}
		return a.Err() == nil
	})
	if !slices.Contains(senses, attention) {
		t.Errorf("the node serves again without having aborted its commands: unit attentions %06x", senses)
	}
}

// holdWrite returns once the node has a write that waits behind many others. The session is of no further use.
func (b *testCluster) holdWrite(n *lab.ClusterNode, s *load.Session, cdb, data []byte) {
	b.t.Helper()
	const ahead = 100
	eventually.True(b.t, "the limit holds commands back", func() bool {
		for range ahead - b.inFlight(n) {
			labtest.Check(b.t, s.Begin(load.Write(0, load.Block, false), data, 0))
		}
		_, err := s.Manage(pdu.ClearACA) // has no effect; its response shows that the node has read the commands
		labtest.Check(b.t, err)
		time.Sleep(200 * time.Millisecond) // without a limit they would end meanwhile
		return b.inFlight(n) > ahead*3/4
	})
	labtest.Check(b.t, s.Begin(cdb, data, 0))
	_, err := s.Manage(pdu.ClearACA)
	labtest.Check(b.t, err)
	go func() { // answers pings until the session is closed
		for _, err := s.Await(); err == nil; _, err = s.Await() {
		}
	}()
}

// inFlight returns the number of commands that the node has.
func (b *testCluster) inFlight(n *lab.ClusterNode) (count int) {
	b.t.Helper()
	all, err := n.API.Sessions(b.ctx)
	labtest.Check(b.t, err)
	for _, s := range all.Sessions {
		if s.Node == n.Name {
			count += s.InFlight
		}
	}
	return count
}

func (b *testCluster) manage(s *load.Session, f pdu.TaskFunction, want pdu.TaskResult) {
	b.t.Helper()
	if result, err := s.Manage(f); err != nil || result != want {
		b.t.Fatalf("task management function %d: result %d, %v; want %d", f, result, err, want)
	}
}

// run executes a command that has to succeed, after the session's unit attentions.
func (b *testCluster) run(s *load.Session, cdb, out []byte, want int) []byte {
	b.t.Helper()
	const maxAttentions = 16
	a, err := s.Do(cdb, out, want)
	for i := 0; i < maxAttentions && err == nil && a.Key() == unitAttention; i++ {
		a, err = s.Do(cdb, out, want)
	}
	labtest.Check(b.t, errors.Join(err, a.Err()))
	return a.Data
}
