package coordinator_test

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/internal/eventually"
)

// crowdedLane refuses every other post, as a lane does whose mailbox is full.
type crowdedLane struct {
	*uring.Ring
	posts atomic.Int64
}

func (l *crowdedLane) Post(fn func()) error {
	if l.posts.Add(1)%2 == 0 {
		time.Sleep(time.Millisecond) // so that a save can end meanwhile, and rely on this post
		return uring.ErrQueueFull
	}
	return l.Ring.Post(fn)
}

// A first write waits for its save outside of Start. If the lane then refuses it, it must not be returned by another call
// of Start, whose caller does not know it.
func TestChainReturnsEachRefusedWriteOnce(t *testing.T) {
	const rounds = 128
	engine := newEngine(t, uring.Options{Deadline: eventually.Limit})
	v := &chainVolume{}
	o := v.options(1)
	o.Engine = engine
	o.Lanes = []coordinator.Lane{&crowdedLane{Ring: engine.Ring(0)}}
	o.SharedKernel = true
	v.volume = mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), o)
	content := pattern((rounds+1)*savedUnit, 1)
	a := v.filledImage(t, content)
	v.takeSnapshot(t, "s", "a")

	var ended atomic.Int64
	k := v.Carrier(a.call, func(done []*protocol.Transfer) { ended.Add(int64(len(done))) })
	for round := range int64(rounds) {
		batch := []*protocol.Transfer{
			writeTransfer(pattern(4096, 2), round*savedUnit),
			{Buf: filesystem.AlignedBuffer(4096), Off: rounds * savedUnit},
		}
		for _, left := range k.Start(slices.Clone(batch)) {
			if left.Write && left != batch[0] {
				t.Fatalf("round %d has returned the write at offset %d", round, left.Off)
			}
			ended.Add(1)
		}
	}
	eventually.True(t, "all transfers have ended", func() bool { return ended.Load() == 2*rounds })
	v.wantSnapshot(t, "s", content)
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
			return coordinator.GoroutineIsIn("chainHost.Copy", "Mount).Allocate")
		})
		if n := v.LentBuffers(); n != 0 {
			t.Errorf("the save holds %d buffers", n)
		}
	})
	writer.Wait()
	v.wantSnapshot(t, "s", pattern(mib, 1))
}
