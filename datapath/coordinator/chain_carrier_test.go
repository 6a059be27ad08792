package coordinator_test

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/internal/eventually"
)

// crowdedLane refuses the first post after beforeRefusal, as a lane does whose mailbox is full.
type crowdedLane struct {
	*uring.Ring
	beforeRefusal func()
	refused       atomic.Bool
}

func (l *crowdedLane) Post(fn func()) error {
	if l.refused.CompareAndSwap(false, true) {
		l.beforeRefusal()
		return uring.ErrQueueFull
	}
	return l.Ring.Post(fn)
}

// A first write that has waited for its save may rely on the post of any call of Start. If the lane refuses that post, the
// write must come back through the callback, since the caller of Start may not know it.
func TestChainReportsARefusedFirstWrite(t *testing.T) {
	t.Parallel()
	engine := newEngine(t, uring.Options{Deadline: eventually.Limit})
	lane := &crowdedLane{Ring: engine.Ring(0)}
	v := &chainVolume{}
	o := v.options(1)
	o.Engine = engine
	o.Lanes = []coordinator.Lane{lane}
	o.SharedKernel = true // a grant would have the range to itself for a moment
	v.volume = mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), o)
	a := v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "s", "a")

	reported := make(chan []*protocol.Transfer, 1)
	k := v.Carrier(a.call, protocol.AnyLane, func(done []*protocol.Transfer) { reported <- slices.Clone(done) })
	lane.beforeRefusal = func() { eventually.True(t, "the write is queued", func() bool { return k.Queued() == 2 }) }
	write := writeTransfer(pattern(4096, 2), 0)
	read := &protocol.Transfer{Buf: filesystem.AlignedBuffer(4096), Off: mib / 2}
	if rest := k.Start([]*protocol.Transfer{write, read}); len(rest) != 1 || rest[0] != read {
		t.Fatalf("Start has returned %d transfers", len(rest))
	}
	eventually.True(t, "the write is reported", func() bool { return len(reported) > 0 })
	if done := <-reported; done[0] != write || write.Done {
		t.Errorf("reported: %+v", done[0])
	}
}

// A fill holds the allocation lock while it waits for a buffer. So a save must not hold a buffer while it waits for that
// lock, which a waiting user of the reserve pool closes to newcomers.
func TestChainSaveTakesNoBufferBeforeTheAllocationLock(t *testing.T) { // not parallel: it examines all goroutines
	v := newChainVolume(t)
	a := v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "s", "a")
	a.write(t, pattern(4096, 2), 0) // makes the layer
	var writer sync.WaitGroup
	v.WithAllocationsHeld(func() {
		writer.Go(func() {
			if err := v.Write(ctx, a.call, pattern(4096, 2), mib/2, false); err != nil {
				t.Error(err)
			}
		})
		eventually.True(t, "the save waits for the lock", func() bool {
			return coordinator.GoroutineIsIn("chainhost.(*Host).Copy", "Mount).Allocate")
		})
		if n := v.LentBuffers(); n != 0 {
			t.Errorf("the save holds %d buffers", n)
		}
	})
	writer.Wait()
	v.wantSnapshot(t, "s", pattern(mib, 1))
}

// tryCarrier gives a transfer to a Carrier, waits for its end, and reports whether it was done.
func (o *attachedImage) tryCarrier(t *protocol.Transfer) bool {
	back := make(chan struct{})
	k := o.v.Carrier(o.call, protocol.AnyLane, func([]*protocol.Transfer) { close(back) })
	if len(k.Start([]*protocol.Transfer{t})) == 0 {
		<-back
	}
	return t.Done
}

// A single first write with FUA takes another path than a write without FUA.
func TestChainDropsAFirstWriteThatIsAbortedDuringItsSave(t *testing.T) {
	t.Parallel()
	v := &chainVolume{}
	o := v.options(1)
	o.SharedKernel = true // a grant would have the range to itself for a moment
	v.volume = mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), o)
	var aborted atomic.Bool
	v.OnStep(func(step string) {
		if step == "saved" {
			aborted.Store(true)
		}
	})
	want := pattern(mib, 1)
	a := v.filledImage(t, want)
	v.takeSnapshot(t, "s", "a")
	for i, c := range []struct{ fua, abort bool }{{true, true}, {true, false}, {false, true}, {false, false}} {
		aborted.Store(false)
		w := &protocol.Transfer{Write: true, Buf: aligned(pattern(4096, 2)), Off: int64(i) * savedUnit, FUA: c.fua}
		if c.abort {
			w.Limit.Aborted = &aborted
		} else {
			copy(want[w.Off:], w.Buf)
		}
		if done := a.tryCarrier(w); done == c.abort || !aborted.Load() {
			t.Errorf("%+v: done: %t, saved: %t", c, done, aborted.Load())
		}
	}
	wantBytes(t, "the image", a.read(t, 0, mib), want)
	v.wantSnapshot(t, "s", pattern(mib, 1))
}
