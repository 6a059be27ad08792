package volume

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"lunar/datapath/protocol"
	"lunar/datapath/readcache"
)

// Clones that boot together fall into step, because those behind hit the cache until they have caught up. They would
// then all miss the same block at the same moment. A miss therefore waits for a fill of its address that is in
// progress, and looks again. Waiting only saves a read: what the second look may return is decided as for any other.

const (
	// pendingFillSlots bounds the fills of a volume that can be waited for.
	pendingFillSlots = 251
	// maxFillWaiters bounds the reads that wait for one fill.
	maxFillWaiters = 256
	// maxFillWait bounds their wait, because the fill belongs to another image, whose I/O may be held up.
	maxFillWait = 100 * time.Millisecond
)

// pendingFills has a volume's fills of delegated blocks that are in progress, by their first address.
type pendingFills [pendingFillSlots]pendingFill

type pendingFill struct {
	end atomic.Int64 // the address after the first block; 0 if the slot is free, which it becomes under mu

	mu      sync.Mutex // guards waiting
	waiting []*fillWaiter
}

// fillWaiter is a read that waits for a fill.
type fillWaiter struct {
	lane    Lane
	resume  func()      // runs on the lane, once
	timer   *time.Timer // posts resume, unless the fill has stopped it
	pending protocol.PendingIO
}

func (t *pendingFills) slotOf(address int64) *pendingFill {
	return &t[address/readcache.BlockSize%pendingFillSlots]
}

// begin records a fill from address on. It returns nil if the slot is taken.
func (t *pendingFills) begin(address int64) *pendingFill {
	if f := t.slotOf(address); f.end.CompareAndSwap(0, address+readcache.BlockSize) {
		return f
	}
	return nil
}

// finish ends a fill, whether or not it has stored anything, and resumes its waiters. f may be nil.
func (f *pendingFill) finish() {
	if f == nil {
		return
	}
	f.mu.Lock()
	waiting := f.waiting
	f.waiting = nil
	f.end.Store(0)
	f.mu.Unlock()
	for _, w := range waiting {
		if w.timer.Stop() && w.lane.Post(w.resume) != nil {
			w.timer.Reset(0) // a lane must not wait for room in a mailbox
		}
	}
}

// isFilling reports whether a fill from address on is in progress.
func (t *pendingFills) isFilling(address int64) bool {
	return t.slotOf(address).end.Load() == address+readcache.BlockSize
}

// awaitFill calls retry on the lane after the fill from address on. It returns false instead if it cannot wait.
//
//nolint:contextcheck,nolintlint // the timer outlives the call; contextcheck applies this line to all callers
func (im *Image) awaitFill(lane int, address int64, retry func()) bool {
	f := im.v.pendingFills.slotOf(address)
	f.mu.Lock()
	defer f.mu.Unlock()
	if !im.v.pendingFills.isFilling(address) || len(f.waiting) >= maxFillWaiters {
		return false
	}
	w := &fillWaiter{lane: im.v.opts.Lanes[lane]}
	im.lanes[lane].redirected.Begin(&w.pending, protocol.Everywhere) // so that Close waits for it
	w.resume = func() {
		retry()
		im.lanes[lane].redirected.End(&w.pending)
	}
	w.timer = time.AfterFunc(maxFillWait, func() { _ = im.v.post(context.Background(), lane, w.resume) })
	f.waiting = append(f.waiting, w)
	return true
}
