package scsi

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"

	"lunar/internal/seeds"
)

// resetCluster is the ResetStore of several servers of one unit. The test decides when a server reads
// the newest record, so a server may miss records.
type resetCluster struct {
	t       *testing.T
	saved   Saved
	servers []*resetServer
	waiting []awaitedRecord
	failure error // of the next SaveReset
}

type awaitedRecord struct {
	revision int64
	done     func()
}

// resetServer is one server, and the store as that server sees it.
type resetServer struct {
	*testbed
	cluster  *resetCluster
	applied  int64
	aborting []int64 // the value of applied before each record whose tasks have not ended
}

func newResetCluster(t *testing.T, n int) *resetCluster {
	x := &resetCluster{t: t}
	for range n {
		s := &resetServer{testbed: newTestbed(t, 64, func(o *UnitOptions) { o.Shared = true }), cluster: x}
		s.target.opts.Reservations.Store = s
		x.servers = append(x.servers, s)
	}
	return x
}

func (s *resetServer) Load(string) (Saved, error) { return s.cluster.saved, nil }

func (s *resetServer) Save(_ int, _ string, record []byte, after int64, done func(int64, error)) {
	if s.cluster.saved.Revision != after {
		s.follow()
		done(0, ErrRecordChanged)
		return
	}
	s.applied = after + 1
	s.cluster.save(record, func() { done(after+1, nil) })
}

func (s *resetServer) SaveReset(_ string, mark func(Saved) ([]byte, error), done func(error)) {
	s.follow()
	record, err := mark(s.cluster.saved)
	if err = errors.Join(err, s.cluster.failure); err != nil {
		done(err)
		return
	}
	s.cluster.save(record, func() { done(nil) })
	s.follow()
}

func (s *resetServer) SaveChange(lane int, c RecordChange, done func(int64, error)) {
	if s.cluster.saved.Revision == c.After {
		c.Stored(c.After + 1)
	}
	s.Save(lane, c.Unit, c.Record, c.After, done)
}

// follow applies the newest record.
func (s *resetServer) follow() {
	before, newest := s.applied, s.cluster.saved
	if before == newest.Revision {
		return
	}
	s.applied = newest.Revision
	s.aborting = append(s.aborting, before)
	err := s.unit.ReservationsChanged(newest, func() {
		s.aborting = slices.DeleteFunc(s.aborting, func(r int64) bool { return r == before })
	})
	if err != nil {
		s.t.Fatal(err)
	}
}

func (x *resetCluster) save(record []byte, done func()) {
	x.saved = Saved{record, x.saved.Revision + 1}
	x.waiting = append(x.waiting, awaitedRecord{x.saved.Revision, done})
}

// answer completes the saves that all servers have acknowledged.
func (x *resetCluster) answer() {
	behind := func(s *resetServer) bool { return slices.Min(append(s.aborting, s.applied)) < x.waiting[0].revision }
	for len(x.waiting) > 0 && !slices.ContainsFunc(x.servers, behind) {
		first := x.waiting[0]
		x.waiting = x.waiting[1:]
		first.done()
	}
}

func (x *resetCluster) settle() {
	for _, s := range x.servers {
		s.follow()
	}
	x.answer()
}

// decodeWrite returns a WRITE of one block that has arrived, but waits in the transport.
func (b *testbed) decodeWrite(n *Nexus, lba uint32) *Command {
	c := &Command{CDB: write10(lba, 1), Nexus: n, Expected: blockSize, Data: fill(1, 1), Done: func(*Command) {}}
	b.target.Decode(c)
	return c
}

// clearings has the functions that clear the task set, and the unit attentions of the other hosts.
var clearings = []struct {
	name      string
	run       func(b *testbed, done func(ManagementResponse))
	attention []uint16
}{
	{"LUN reset", func(b *testbed, done func(ManagementResponse)) {
		b.target.LUNReset(b.nexus, 0, 0, done)
	}, []uint16{0x2903}},
	{"target reset", func(b *testbed, done func(ManagementResponse)) {
		b.target.TargetReset(b.nexus, 0, done)
	}, []uint16{0x2903}},
	{"CLEAR TASK SET", func(b *testbed, done func(ManagementResponse)) {
		b.target.ClearTaskSet(b.nexus, 0, 0, done)
	}, nil},
}

// With the default modes, a host on another server gets a response to each command that is aborted.
func TestClearingReachesAllServers(t *testing.T) {
	for _, f := range clearings {
		t.Run(f.name, func(t *testing.T) {
			x := newResetCluster(t, 2)
			near, far := x.servers[0], x.servers[1]
			running, _ := far.blockedWrite(far.nexus, Simple, 7)
			waiting := far.decodeWrite(far.nexus, 8)
			var r managementResponses
			f.run(near.testbed, r.done)
			x.settle()
			if r.count != 0 {
				t.Fatal("answered while the other server's write is in the backend")
			}
			far.store.blocked = false
			far.store.release()
			x.answer()
			if r.count != 1 || r.last != FunctionComplete || running.Status != TaskAborted || running.Silent() {
				t.Errorf("%d responses, the last is %d; the write ended with %v", r.count, r.last, running.Status)
			}
			if got := far.pending(far.nexus); !slices.Equal(got, f.attention) {
				t.Errorf("unit attentions %04X", got)
			}
			far.target.Execute(waiting)
			if waiting.Status != TaskAborted || waiting.Silent() || !allZero(far.store.data[8*blockSize:]) {
				t.Errorf("the write that waited in the transport ended with %v", waiting.Status)
			}
			far.pending(far.nexus)
			far.good(write10(8, 1), fill(1, 2), 0)
		})
	}
}

// Each server performs a reset once: neither its own record nor a later record repeats it.
func TestResetIsNotRepeated(t *testing.T) {
	x := newResetCluster(t, 2)
	near := x.servers[0]
	near.target.LUNReset(near.nexus, 0, 0, func(ManagementResponse) {})
	if by := near.unit.cleared.Load().by; by != near.nexus {
		t.Error("the server has performed its own reset again")
	}
	x.settle()
	for _, s := range x.servers {
		s.pending(s.nexus)
	}
	near.startReserveOut(near.nexus, actionRegister, 0, 0, keyA)
	x.settle()
	var older reservationRecord // an older release saves the record without its marks
	if err := json.Unmarshal(x.saved.Record, &older); err != nil || older.Marks.Reset == (clearingMark{}) {
		t.Fatalf("record %s: %v", x.saved.Record, err)
	}
	older.Marks, older.After = clearingMarks{}, x.saved.Revision
	x.save(encodeRecord(&older), func() {})
	x.settle()
	for i, s := range x.servers {
		if got := s.pending(s.nexus); got != nil {
			t.Errorf("server %d: unit attentions %04X", i, got)
		}
	}
}

func TestAbortedReservationCommandIsNotSavedAgain(t *testing.T) {
	x := newResetCluster(t, 2)
	near, far := x.servers[0], x.servers[1]
	var r managementResponses
	near.target.LUNReset(near.nexus, 0, 0, r.done)
	c := far.startReserveOut(far.nexus, actionRegister, 0, 0, keyA) // its save meets the reset's record
	x.settle()
	if r.count != 1 || c.Status != TaskAborted || far.unit.reservations.load().hasKey(keyA) {
		t.Errorf("%d responses; REGISTER ended with %v", r.count, c.Status)
	}
}

// A server without the unit's blocks resets the unit on the others, and keeps its reservations.
func TestResetThroughAnAbsentUnit(t *testing.T) {
	x := newResetCluster(t, 1)
	far := x.servers[0]
	far.startReserveOut(far.nexus, actionRegister, 0, 0, keyA)
	x.settle()
	opts := testOptions()
	opts.Shared, opts.Absent = true, true
	absent, err := NewLogicalUnit(nil, opts)
	target := NewTarget("iqn.2026-01.org.example:absent", far.target.opts)
	if err = errors.Join(err, target.Map(0, absent)); err != nil {
		t.Fatal(err)
	}
	var r managementResponses
	target.LUNReset(target.NewNexus(hostTwo, 2), 0, 0, r.done)
	x.settle()
	if got := far.pending(far.nexus); r.count != 1 || !slices.Equal(got, []uint16{0x2903}) {
		t.Errorf("%d responses, unit attentions %04X", r.count, got)
	}
	if !far.unit.reservations.load().hasKey(keyA) {
		t.Error("the registration is lost")
	}
}

func TestClearingThatMissesAServerIsRejected(t *testing.T) {
	for _, f := range clearings {
		x := newResetCluster(t, 2)
		x.failure = syscall.ETIMEDOUT
		near := x.servers[0]
		own, _ := near.blockedWrite(near.nexus, Simple, 7)
		var r managementResponses
		f.run(near.testbed, r.done)
		near.store.release()
		if r.count != 1 || r.last != FunctionRejected || own.Status != TaskAborted {
			t.Errorf("%s: %d responses, the last is %d; the write ended with %v", f.name, r.count, r.last, own.Status)
		}
	}
}

// While its unit was absent, the server did not learn of resets.
func TestWriteFromBeforeTheUnitWasServed(t *testing.T) {
	s := newResetCluster(t, 1).servers[0]
	waiting := s.decodeWrite(s.nexus, 8)
	unit, err := NewLogicalUnit(s.store, s.unit.opts)
	if err = errors.Join(err, s.target.Replace(0, unit)); err != nil {
		t.Fatal(err)
	}
	s.pending(s.nexus)
	s.target.Execute(waiting)
	if waiting.Status != Busy || !allZero(s.store.data) {
		t.Errorf("the write ended with %v", waiting.Status)
	}
	s.good(write10(8, 1), fill(1, 2), 0)
}

func TestResetEndsAWaitingCopyIntoTheUnit(t *testing.T) {
	x := newIncomingCopy(t)
	c, _ := x.decode()
	x.target.LUNReset(x.nexus, 0, 0, func(ManagementResponse) {})
	x.target.Execute(c)
	if !allZero(x.store.data) {
		t.Error("the copy has written after the reset")
	}
	x.wantCopyAborted(c)
}

// With writes in the transport and in the backend, and servers that miss records, no write that arrived before a
// function is in a backend after the function's response. Every function is answered.
func TestClearingSimulation(t *testing.T) {
	for _, seed := range seeds.List(t, 200) {
		if err := simulateClearings(t, seed); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}

func simulateClearings(t *testing.T, seed uint64) (err error) {
	rng, x := rand.New(rand.NewPCG(seed, 5)), newResetCluster(t, 3)
	type write struct {
		*Command
		arrived int
	}
	var waiting, running []write
	open, clearedBefore := 0, 0
	check := func() {
		for _, w := range running {
			if w.state != taskIdle && w.arrived < clearedBefore {
				err = fmt.Errorf("the write of step %d runs after the function of step %d", w.arrived, clearedBefore)
			}
		}
	}
	for step := 0; step < 80 && err == nil; step++ {
		s := pick(rng, x.servers...)
		s.store.blocked = true
		switch n := rng.IntN(12); {
		case n < 2:
			waiting = append(waiting, write{s.decodeWrite(s.nexus, 1), step})
		case n < 4 && len(waiting) > 0:
			running = append(running, waiting[0])
			waiting[0].target.Execute(waiting[0].Command)
			waiting = waiting[1:]
		case n == 4:
			open++
			pick(rng, clearings...).run(s.testbed, func(ManagementResponse) {
				open--
				clearedBefore = max(clearedBefore, step)
			})
		case n == 5:
			s.startReserveOut(s.nexus, actionRegisterIgnore, 0, 0, keyA)
		case n == 6:
			s.store.release()
		default:
			s.follow()
			s.start(s.nexus, 0, Simple, 1, cdb(0x00), nil, 0) // takes a unit attention
		}
		x.answer()
		check()
	}
	for range 80 {
		for _, s := range x.servers {
			s.store.release()
		}
		x.settle()
	}
	if open != 0 {
		return fmt.Errorf("%d functions are not answered", open)
	}
	return err
}

// A host that repeated the COMPARE AND WRITE would miscompare against its own write, and take its lock for lost.
func TestAbortAllKeepsTheResultOfCompareAndWrite(t *testing.T) {
	b := newTestbed(t, 64, nil)
	compare := cdb16(0x89, 0, 0, 0)
	compare[13] = 1
	b.store.blocked = true
	swap, _ := b.start(b.nexus, 0, Simple, 1, compare, append(fill(1, 0), fill(1, 8)...), 0)
	write, _ := b.start(b.nexus, 0, Simple, 2, write10(8, 1), fill(1, 1), 0)
	b.store.blocked = false
	ended := false
	b.unit.AbortAll(func() { ended = true })
	if ended {
		t.Error("done while the tasks are in the backend")
	}
	b.store.release()
	if !ended || swap.Status != Good || write.Status != TaskAborted {
		t.Errorf("done: %t, COMPARE AND WRITE: %v, WRITE: %v", ended, swap.Status, write.Status)
	}
}

// A store that withholds its acknowledgement until AbortAll is done would otherwise wait for its own save.
func TestAbortAllDoesNotAwaitASave(t *testing.T) {
	x := newResetCluster(t, 1)
	s := x.servers[0]
	c, _ := s.start(s.nexus, 0, Simple, 1, outCDB(actionRegister, 0, 24), outList(0, keyA, 0), 0)
	ended := false
	s.unit.AbortAll(func() { ended = true })
	if !ended || c.state == taskIdle {
		t.Errorf("done: %t, with the command in state %v", ended, c.state)
	}
	x.settle()
	if c.state != taskIdle || c.Status != Good {
		t.Errorf("PERSISTENT RESERVE OUT has lost its result: %v", c.Status)
	}
}

func TestAbortAllWithAQueuedUnknownCommand(t *testing.T) {
	b := newTestbed(t, 64, nil)
	b.blockedWrite(b.nexus, Simple, 1)
	unknown, _ := b.start(b.nexus, 0, Ordered, 2, cdb(0xC7), nil, 0)
	b.unit.AbortAll(func() {})
	b.store.release()
	b.wantStatus(unknown, TaskAborted)
}
