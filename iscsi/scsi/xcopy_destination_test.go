package scsi

import (
	"bytes"
	"testing"
)

const copyBlocks = 3 * copyChunk / blockSize

// incomingCopy is a copy that hostTwo sends to LUN 1, with LUN 0 as its destination.
type incomingCopy struct {
	*testbed
	source *memoryBackend
	sender *Nexus
	list   []byte
}

// newIncomingCopy lets hostTwo reserve the destination, and registers the testbed's own host.
func newIncomingCopy(t *testing.T) *incomingCopy {
	b := newTestbed(t, copyBlocks, nil)
	source, store := b.secondUnit(copyBlocks, true)
	store.store(fill(copyBlocks, 1), 0)
	x := &incomingCopy{testbed: b, source: store, sender: b.login(hostTwo)}
	x.list = (&copyBuilder{}).target(source.opts.NAA).target(b.naa()).blocks(0, 1, copyBlocks, 0, 0).list()
	b.pending(b.nexus)
	b.registerKey(b.nexus, keyA)
	b.registerKey(x.sender, keyB)
	b.wantStatus(b.reserveOut(x.sender, actionReserve, writeExclusive, outList(keyB, 0, 0)), Good)
	return x
}

// decode returns the command before its execution.
func (x *incomingCopy) decode() (c *Command, ended *bool) {
	for range 3 { // unit attentions
		x.start(x.sender, EncodeLUN(1), Simple, 1, cdb(0x00), nil, 0)
	}
	ended = new(bool)
	c = &Command{CDB: copyCDB(len(x.list)), LUN: EncodeLUN(1), Nexus: x.sender, Tag: 7, Expected: len(x.list)}
	c.Data, c.Done = x.list, func(*Command) { *ended = true }
	x.target.Decode(c)
	return c, ended
}

// begin runs the copy until it waits in the given backend.
func (x *incomingCopy) begin(in *memoryBackend) *Command {
	x.t.Helper()
	c, ended := x.decode()
	in.blocked = true
	x.target.Execute(c)
	in.blocked = false
	if *ended {
		x.t.Fatalf("the copy does not run: %v", c.Status)
	}
	return c
}

func (x *incomingCopy) preempt(action reservationAction, done func(ManagementResponse)) {
	c := &Command{CDB: outCDB(action, writeExclusive, 24), Nexus: x.nexus, Expected: 24, Data: outList(keyA, keyB, 0)}
	c.Done = func(c *Command) {
		x.wantStatus(c, Good)
		done(FunctionComplete)
	}
	x.target.Decode(c)
	x.target.Execute(c)
}

func (x *incomingCopy) wantCopyAborted(c *Command) {
	x.t.Helper()
	x.wantSense(c, senseCopyThirdParty.key, senseCopyThirdParty.code)
	if n := len(x.unit.incoming); n != 0 {
		x.t.Errorf("%d copies are still registered with the destination", n)
	}
}

var destinationAborts = map[string]func(x *incomingCopy, done func(ManagementResponse)){
	"PREEMPT AND ABORT": func(x *incomingCopy, done func(ManagementResponse)) { x.preempt(actionPreemptAbort, done) },
	"LUN reset":         func(x *incomingCopy, done func(ManagementResponse)) { x.target.LUNReset(x.nexus, 0, 0, done) },
	"CLEAR TASK SET": func(x *incomingCopy, done func(ManagementResponse)) {
		x.target.ClearTaskSet(x.nexus, 0, 0, done)
	},
	"ABORT TASK SET": func(x *incomingCopy, done func(ManagementResponse)) {
		x.target.AbortTaskSet(x.sender, 0, 0, done)
	},
}

// An abort at the destination waits for the copy's backend call, and the copy writes nothing afterwards.
func TestAbortsAtTheDestinationEndACopy(t *testing.T) {
	for name, abort := range destinationAborts {
		for _, during := range []string{"read", "write"} {
			t.Run(name+" during a "+during, func(t *testing.T) {
				x := newIncomingCopy(t)
				backend := map[string]*memoryBackend{"read": x.source, "write": x.store}[during]
				c := x.begin(backend)
				before := bytes.Clone(x.store.data)
				var r managementResponses
				abort(x, r.done)
				if r.count != 0 {
					t.Error("the abort was answered while the copy was in the backend")
				}
				backend.release()
				if r.count != 1 || r.last != FunctionComplete {
					t.Errorf("%d responses, the last is %d", r.count, r.last)
				}
				if !bytes.Equal(x.store.data, before) {
					t.Error("the copy has written after the abort")
				}
				x.wantCopyAborted(c)
			})
		}
	}
}

// The registration that admits a copy may be that of another path of its initiator port.
func TestPreemptAndAbortEndsACopyThroughAnotherPort(t *testing.T) {
	x := newIncomingCopy(t)
	x.sender = x.target.NewNexus(hostTwo, 2)
	c := x.begin(x.store)
	var r managementResponses
	x.preempt(actionPreemptAbort, r.done)
	if r.count != 0 {
		t.Error("PREEMPT AND ABORT was answered while the copy was in the backend")
	}
	x.store.release()
	x.wantCopyAborted(c)
}

// The abort cancels a write that waits in the backend. The copy must not end with BUSY, which invites a retry.
func TestAbortAtTheDestinationCancelsTheWrite(t *testing.T) {
	x := newIncomingCopy(t)
	disk := &blockingBackend{memoryBackend: x.store}
	x.unit.backend, x.unit.canceller = disk, disk
	c := x.begin(x.store)
	var r managementResponses
	x.preempt(actionPreemptAbort, r.done)
	if r.count != 1 {
		t.Fatal("the write was not cancelled")
	}
	x.wantCopyAborted(c)
}

func TestAbortAtTheDestinationEndsAPausedCopy(t *testing.T) {
	x := newIncomingCopy(t)
	c, _ := x.decode()
	c.Stale, c.Confirm = func() bool { return true }, func() {}
	x.target.Execute(c)
	var r managementResponses
	x.preempt(actionPreemptAbort, r.done)
	if r.count != 1 {
		t.Fatal("the abort waits for the copy's initiator")
	}
	x.wantCopyAborted(c)
}

func TestCopyChecksTheReservationAtEachStep(t *testing.T) {
	x := newIncomingCopy(t)
	c := x.begin(x.source)
	x.preempt(actionPreempt, func(ManagementResponse) {})
	x.source.release()
	if !allZero(x.store.data) {
		t.Error("the copy has written without a reservation")
	}
	x.wantCopyAborted(c)
}

func TestAbortTaskSetLeavesTheCopiesOfOthers(t *testing.T) {
	x := newIncomingCopy(t)
	c := x.begin(x.source)
	var r managementResponses
	x.target.AbortTaskSet(x.nexus, 0, 0, r.done)
	if r.count != 1 {
		t.Error("the abort waits for another host's copy")
	}
	x.source.release()
	if c.Status != Good || !bytes.Equal(x.store.data, x.source.data) {
		t.Errorf("the copy ended with %v", c.Status)
	}
}

func TestAbortAllAwaitsAnIncomingCopy(t *testing.T) {
	x := newIncomingCopy(t)
	c, ended := x.begin(x.store), false
	x.unit.AbortAll(func() { ended = true })
	if ended {
		t.Error("done while the copy's write is in the backend")
	}
	x.store.release()
	if !ended {
		t.Error("not done after that write")
	}
	x.wantCopyAborted(c)
}
