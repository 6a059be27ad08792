package terms

import (
	"bytes"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

// cutAt is the size to which a cut path's device shrinks.
const cutAt = mib

// TestPathCut cuts the path of one node, at its loop device, while all write.
func TestPathCut(t *testing.T) {
	loopdev.NeedsDirect(t)
	s := newSAN(t, 3, filesystem.XFS)
	s.beginTerm(0)
	s.nodes[0].create("a", 16*mib)
	ims := s.openAll("a")
	s.nodes[0].fill(ims[0])
	w := s.startWriters(ims, 4)
	cut := s.nodes[2]
	eventually.True(t, "direct writes", func() bool { return cut.vol.Status().DirectWrite.IOs > 0 })
	time.Sleep(100 * time.Millisecond)
	s.must(cut.loop.Limit(cutAt))
	eventually.True(t, "NoDiskConnectivity", func() bool {
		st := cut.vol.Status()
		return st.State == volume.Redirected && st.Reason == volume.NoDiskConnectivity
	})
	time.Sleep(500 * time.Millisecond)
	for _, n := range s.nodes[:2] {
		if st := n.vol.Status(); st.State != volume.Direct && st.State != volume.Paused {
			t.Errorf("%s: %+v", n.name, st)
		}
	}
	if st := cut.vol.Status(); st.State != volume.Redirected {
		t.Errorf("flaps: %+v", st)
	}
	s.must(cut.loop.Limit(0))
	began := time.Now()
	eventually.True(t, "direct again", func() bool { return cut.vol.Status().Reason == 0 })
	t.Logf("direct again after %v", time.Since(began))
	before := cut.vol.Status().DirectWrite.IOs
	eventually.True(t, "a direct write", func() bool { return cut.vol.Status().DirectWrite.IOs > before })
	w.stop()
	if cut.vol.Status().RedirectedWrite.IOs == 0 {
		t.Error("nothing was redirected")
	}
}

// refusedLane is a lane on which the device refuses writes by reservation, while on is set; it
// counts what is submitted, except reads.
type refusedLane struct {
	*uring.Ring
	on        *atomic.Bool
	submitted *atomic.Int64
}

func (l refusedLane) Submit(op *uring.Op) {
	if op.Code != uring.Read { // probes read
		l.submitted.Add(1)
	}
	if op.Code == uring.Read || !l.on.Load() {
		l.Ring.Submit(op)
		return
	}
	_ = l.Post(func() {
		op.Err = &uring.OpError{Code: op.Code, Offset: op.Offset, Errno: unix.EBADE, Kind: uring.ErrIO}
		op.Done(op)
	})
}

// onlyOn applies an option to one node.
func onlyOn(name protocol.NodeID, set nodeOption) nodeOption {
	return func(n *node) {
		if n.name == name {
			set(n)
		}
	}
}

// withRefusedWrites gives a node a refusedLane and counts its Fenced callbacks.
func withRefusedWrites(on *atomic.Bool, submitted, reported *atomic.Int64) nodeOption {
	return func(n *node) {
		n.options.Lanes = []volume.Lane{refusedLane{n.engine.Ring(0), on, submitted}}
		n.options.Fenced = func(err error) {
			if errors.Is(err, unix.EBADE) {
				reported.Add(1)
			}
		}
	}
}

// TestFencedNodeSendsNothing makes the device refuse a node. The node must wait, report it, and
// continue with new layouts once readmitted. A refused write and flush must not be lost.
func TestFencedNodeSendsNothing(t *testing.T) {
	loopdev.NeedsDirect(t)
	var on atomic.Bool
	var submitted, reported atomic.Int64
	s := newSAN(t, 2, filesystem.XFS, onlyOn("node1", withRefusedWrites(&on, &submitted, &reported)))
	s.beginTerm(0)
	n := s.nodes[1]
	n.create("a", mib)
	im := n.open("a")
	s.must(n.write(im, pattern(mib, 1), 0))
	n.untilDirect(im, pattern(mib, 1)[:4096], 0)
	s.must(im.Sync())
	on.Store(true)
	results := make(chan error, 3)
	go func() { results <- n.write(im, pattern(4096, 2), 4096) }()
	eventually.True(t, "Fenced", func() bool {
		st := n.vol.Status()
		return st.State == volume.Paused && st.Reason == volume.Fenced && reported.Load() == 1
	})
	before := submitted.Load()
	redirected := n.vol.Status().RedirectedWrite.IOs
	go func() { results <- n.write(im, pattern(4096, 3), 8192) }()
	go func() { results <- im.Sync() }()
	eventually.True(t, "all wait", func() bool { return n.vol.Status().Waiting == 3 })
	time.Sleep(100 * time.Millisecond)
	if st := n.vol.Status(); submitted.Load() != before || st.RedirectedWrite.IOs != redirected || len(results) > 0 {
		t.Fatalf("a fenced node went on: %d submitted, %+v", submitted.Load()-before, st)
	}
	on.Store(false)
	n.vol.Resume(volume.Fenced)
	s.must(errors.Join(<-results, <-results, <-results))
	got, err := n.read(im, 0, 16384)
	want := pattern(mib, 1)[:16384]
	copy(want[4096:], pattern(4096, 2))
	copy(want[8192:], pattern(4096, 3))
	if err != nil || !bytes.Equal(got, want) || n.vol.Status().State != volume.Direct {
		t.Fatalf("%v, %+v", err, n.vol.Status())
	}
}

// TestSuspendedNodeSendsNothing: after Suspend nothing reaches the device, and what was recalled
// without the node's knowledge meanwhile is not written after Resume (NoLateWrite).
func TestSuspendedNodeSendsNothing(t *testing.T) {
	loopdev.NeedsDirect(t)
	var on atomic.Bool
	var submitted, reported atomic.Int64
	s := newSAN(t, 2, filesystem.XFS, onlyOn("node1", withRefusedWrites(&on, &submitted, &reported)))
	s.beginTerm(0)
	near, far := s.nodes[0], s.nodes[1]
	near.create("a", 16*mib)
	ims := s.openAll("a")
	s.must(far.write(ims[1], pattern(mib, 1), 0))
	var all sync.WaitGroup
	var failure atomic.Pointer[error]
	var stop atomic.Bool
	end := func() { stop.Store(true); all.Wait() }
	t.Cleanup(end) // before the engines close, if the test fails

	const writers, blocks = 4, 128
	unmapped := func() { // the block beyond the writers'
		t.Helper()
		if got, err := near.read(ims[0], blocks*4096, 4096); err != nil || !bytes.Equal(got, make([]byte, 4096)) {
			t.Fatal("NoLateWrite: wrong content", err)
		}
	}
	for w := range writers {
		all.Go(func() {
			for i := 0; !stop.Load(); i++ {
				if err := far.write(ims[1], pattern(4096, byte(i)), int64((i*writers+w)%blocks)*4096); err != nil {
					failure.Store(&err)
				}
			}
		})
	}
	for round := range 5 {
		far.untilDirect(ims[1], pattern(4096, 1), blocks*4096)
		time.Sleep(20 * time.Millisecond)
		s.must(far.vol.Suspend(ctx, volume.LeaseLost))
		before := submitted.Load()
		s.elected.Expel(far.name, uint64(round)) // the others consider it fenced
		s.must(s.elected.Hello(ctx, far.name, uint64(round+1)))
		s.must(ims[0].Discard(0, mib))
		time.Sleep(20 * time.Millisecond)
		if n := submitted.Load() - before; n != 0 {
			t.Fatalf("%d I/Os were submitted while suspended", n)
		}
		if st := far.vol.Status(); st.State != volume.Paused || st.Reason != volume.LeaseLost {
			t.Fatalf("%+v", st)
		}
		far.vol.Resume(volume.LeaseLost)
		eventually.True(t, "attached again", func() bool { return far.vol.Status().Astray == 0 })
		unmapped()
	}
	end()
	if err := failure.Load(); err != nil {
		t.Fatal(*err)
	}
	unmapped()
}
