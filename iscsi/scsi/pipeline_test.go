package scsi

import (
	"bytes"
	"slices"
	"syscall"
	"testing"
)

const (
	opRead10, opWrite10 = 0x28, 0x2A
	transferPieces      = 7 // of one block each
)

// pipelinedTransfer is the transport's side of a command with MaxPieceBuffers. Block i of a write is filled with i+1.
type pipelinedTransfer struct {
	Command
	pieces int  // that were handed to the device server
	asked  bool // More was called, and Continue was not
	done   int
	got    []byte
}

func (b *testbed) startPipelined(n *Nexus, op, flags byte) *pipelinedTransfer {
	x := &pipelinedTransfer{}
	x.CDB, x.Nexus, x.Tag, x.Expected = cdb10(op, flags, 0, transferPieces), n, 7, transferPieces*blockSize
	x.Done = func(*Command) { x.done, x.got = x.done+1, append(x.got, x.Data[:x.Count]...) }
	x.More = func(*Command) { x.asked, x.got = true, append(x.got, x.Data[:x.Count]...) }
	b.target.Decode(&x.Command)
	if !x.MayPipeline() {
		b.t.Fatalf("% X takes no further buffers", op)
	}
	for range MaxPieceBuffers {
		x.PieceBuffers = append(x.PieceBuffers, make([]byte, blockSize))
	}
	x.setData()
	b.target.Execute(&x.Command)
	return x
}

func (x *pipelinedTransfer) setData() {
	x.Data = x.PieceBuffers[x.pieces%MaxPieceBuffers]
	x.pieces++
	if x.Direction == DataOut {
		copy(x.Data, fill(1, byte(x.pieces)))
	}
}

// move transfers pieces until the command waits for the backend, or has ended.
func (x *pipelinedTransfer) move() {
	for x.asked && x.done == 0 {
		x.asked = false
		x.setData()
		x.Continue()
	}
}

// finishBackwards runs the command to its end. The backend always completes its youngest call.
func (b *testbed) finishBackwards(x *pipelinedTransfer) {
	b.t.Helper()
	for x.move(); len(b.store.waiting) > 0; x.move() {
		if x.done > 0 {
			b.t.Fatalf("the command has ended with %d pieces at the backend", len(b.store.waiting))
		}
		b.store.completeCall(len(b.store.waiting) - 1)
	}
	if x.done != 1 {
		b.t.Fatalf("Done was called %d times", x.done)
	}
}

func (m *memoryBackend) completeCall(i int) {
	call := m.waiting[i]
	m.waiting = slices.Delete(m.waiting, i, i+1)
	call()
}

func numberedBlocks(n int) (p []byte) {
	for i := range n {
		p = append(p, fill(1, byte(i+1))...)
	}
	return p
}

func TestPiecesOverlap(t *testing.T) {
	b := newTestbed(t, 64, nil)
	b.store.blocked = true
	for _, op := range []byte{opWrite10, opRead10} {
		x := b.startPipelined(b.nexus, op, 0x08)
		if x.move(); len(b.store.waiting) != MaxPieceBuffers {
			t.Errorf("% X: %d pieces are at the backend", op, len(b.store.waiting))
		}
		if b.finishBackwards(x); x.Status != Good || x.Residual(x.Expected) != 0 {
			t.Errorf("% X: %v, residual %d", op, x.Status, x.Residual(x.Expected))
		}
		if op == opRead10 && !bytes.Equal(x.got, numberedBlocks(transferPieces)) {
			t.Error("the read returns other data")
		}
	}
	if b.store.fuas != transferPieces {
		t.Errorf("%d pieces had FUA", b.store.fuas)
	}
}

// failingBlocks is a memoryBackend whose reads and writes of some blocks fail.
type failingBlocks struct {
	*memoryBackend
	errors map[int64]error
	calls  int
}

func (f *failingBlocks) prepare(off int64) {
	f.calls++
	f.fail, f.failOps = f.errors[off/blockSize], "rw"
}

func (f *failingBlocks) Read(lane int, p []byte, off int64, done func(error)) {
	f.prepare(off)
	f.memoryBackend.Read(lane, p, off, done)
}

func (f *failingBlocks) Write(lane int, p []byte, off int64, fua bool, done func(error)) {
	f.prepare(off)
	f.memoryBackend.Write(lane, p, off, fua, done)
}

// Piece 2 fails before piece 1 does, and piece 3 succeeds.
func TestFirstFailedPieceDeterminesStatus(t *testing.T) {
	for op, code := range map[byte]uint16{opRead10: 0x1100, opWrite10: 0x0C00} {
		b := newTestbed(t, 64, nil)
		copy(b.store.data, numberedBlocks(transferPieces))
		disk := &failingBlocks{memoryBackend: b.store, errors: map[int64]error{1: syscall.EIO, 2: syscall.EBUSY}}
		b.unit.backend, b.store.blocked = disk, true
		x := b.startPipelined(b.nexus, op, 0)
		b.finishBackwards(x)
		b.wantSense(&x.Command, mediumError, code)
		if disk.calls != MaxPieceBuffers {
			t.Errorf("% X: %d pieces were submitted", op, disk.calls)
		}
		if op == opRead10 && (!bytes.Equal(x.got, fill(1, 1)) || x.Residual(x.Expected) != blockSize-x.Expected) {
			t.Errorf("%d bytes were delivered, residual %d", len(x.got), x.Residual(x.Expected))
		}
	}
}

func TestAbortsWaitForAllPieces(t *testing.T) {
	for name, abort := range map[string]func(*testbed, *pipelinedTransfer, *managementResponses) (answers *int){
		"ABORT TASK": func(b *testbed, x *pipelinedTransfer, r *managementResponses) *int {
			b.target.AbortTask(x.Nexus, 0, 0, x.Tag, r.done)
			return &r.count
		},
		"LOGICAL UNIT RESET": func(b *testbed, _ *pipelinedTransfer, r *managementResponses) *int {
			b.target.LUNReset(b.nexus, 0, 0, r.done)
			return &r.count
		},
		"a lost session": func(b *testbed, x *pipelinedTransfer, r *managementResponses) *int {
			b.target.AbortNexus(x.Nexus, 0, func() { r.done(FunctionComplete) })
			return &r.count
		},
		"PREEMPT AND ABORT": func(b *testbed, _ *pipelinedTransfer, _ *managementResponses) *int {
			list := outList(keyA, keyB, 0)
			_, done := b.start(b.nexus, 0, Simple, 9, outCDB(actionPreemptAbort, writeExclusive, len(list)), list, 0)
			return done
		},
	} {
		for _, op := range []byte{opRead10, opWrite10} {
			for _, withTransport := range []bool{false, true} {
				b := newTestbed(t, 64, nil)
				victim := b.login(hostTwo)
				b.registerKey(b.nexus, keyA)
				b.registerKey(victim, keyB)
				b.store.blocked = true
				x := b.startPipelined(victim, op, 0)
				if x.move(); withTransport {
					b.store.completeCall(0)
				}
				answers := abort(b, x, new(managementResponses))
				x.move()
				for left := len(b.store.waiting); left > 0; left-- {
					if *answers+x.done > 0 {
						t.Fatalf("%s of % X has ended with %d pieces at the backend", name, op, left)
					}
					b.store.completeCall(0)
				}
				if *answers != 1 || x.done != 1 || x.Status != TaskAborted || !allZero(b.store.data[4*blockSize:]) {
					t.Errorf("%s of % X: %d answers, done %d, %v", name, op, *answers, x.done, x.Status)
				}
			}
		}
	}
}

func TestAbortCancelsAllPieces(t *testing.T) {
	b := newTestbed(t, 64, nil)
	disk := &blockingBackend{memoryBackend: b.store}
	b.unit.backend, b.unit.canceller = disk, disk
	x := b.startPipelined(b.nexus, opWrite10, 0)
	x.move()
	var r managementResponses
	b.target.AbortTask(b.nexus, 0, 0, x.Tag, r.done)
	if len(disk.calls) > 0 || r.count != 1 || !x.Silent() {
		t.Errorf("%d pieces still wait, %d answers, %v", len(disk.calls), r.count, x.Status)
	}
}
