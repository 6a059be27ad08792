package coordinator

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
)

// Lane is one of an engine's I/O threads: a *uring.Ring, or a wrapper that injects faults.
type Lane interface {
	// Submit is called on the lane's thread; the operation's Done runs there.
	Submit(op *uring.Op)
	// Post runs fn on the lane's thread; any goroutine may call it.
	Post(fn func()) error
}

// laneSet holds the lanes over which Carriers are spread round-robin.
type laneSet struct {
	all   []Lane            // none without an engine
	calls []*term.LaneCalls // by lane
	next  atomic.Uint32
}

func (c *Coordinator) openLanes() {
	engine := c.opts.Engine
	if engine == nil {
		return
	}
	c.lanes.all = c.opts.Lanes
	for i := 0; i < engine.Rings() && len(c.opts.Lanes) == 0; i++ {
		c.lanes.all = append(c.lanes.all, engine.Ring(i))
	}
	for range c.lanes.all {
		c.lanes.calls = append(c.lanes.calls, c.term.NewLaneCalls())
	}
}

// Carrier executes reads and writes of one image's file on a lane, many at once and without a
// goroutine each. It serves I/O that other nodes redirect, and local writes that are not plain
// overwrites. It follows the rules of the blocking Read and Write:
//
//   - A transfer counts as a call from before it has its range until the kernel releases it.
//     It is refused after the term's end, and Handover and Close wait for it, so none runs
//     in a later term (EpochOrder, NoLateWrite).
//   - It holds its range shared in the image's table, and consults the layout only then. So it
//     never overlaps a change such as COMPARE AND WRITE (RecallBeforeChange, Atomic).
//   - A write that allocates is durable when it completes (CommitBeforeAnswer).
//   - A write begins only after the image's chain has the old data (SaveBeforeChange), and not after its Limit.
//   - A read of a stub takes one layer or the base, and counts only if that is still its source afterwards.
//
// A transfer that has to wait, needs a recall, changes part of a block, is late or fails is left to
// the blocking call, which alone interprets errors.
//
// Carriers of different images on different lanes share no lock. A Carrier takes its image's lock once to start a
// batch, and once to end the transfers that have completed together.
type Carrier struct {
	c      *Coordinator
	call   protocol.Call
	lane   Lane
	calls  *term.LaneCalls // of lane
	remote bool            // serves another node, whose I/O triggers grants
	done   func([]*protocol.Transfer)

	mu            sync.Mutex        // guards the fields below
	queue         []*activeTransfer // not submitted yet
	posted        bool              // submitQueued is posted
	batched       []*activeTransfer // batched writes that have finished
	batchedPosted bool              // completeBatched is posted

	// Only the lane's thread uses these.
	submitting         []*activeTransfer
	completed          []*activeTransfer // they keep their ranges until report
	spare              []*protocol.Transfer
	submitFn, reportFn func()
	batchedFn          func()
}

// activeTransfer is the state of a transfer in flight.
type activeTransfer struct {
	carrier *Carrier
	t       *protocol.Transfer
	im      *image
	rangeOp protocol.Op
	pending protocol.PendingIO // of a write
	io      uring.Op
	write   mappingWrite // instead of io
	batch   bool         // write is in use
	saving  bool         // it waits for the image's saveQueue
	stamp   uint64       // of the filllog.Log, when a read began
	source  chain.Source // of a read of a stub
}

// Carrier returns a Carrier for an image that another node has open, or nil if there is no engine.
// done receives completed transfers on the lane's thread; it must not block or keep the slice. A
// Carrier need not be closed.
func (c *Coordinator) Carrier(call protocol.Call, lane int, done func([]*protocol.Transfer)) *Carrier {
	if len(c.lanes.all) == 0 {
		return nil
	}
	if lane == protocol.AnyLane {
		lane = int(c.lanes.next.Add(1) % uint32(len(c.lanes.all)))
	}
	k := newCarrier(c, call, lane, done)
	k.remote = true
	return k
}

func newCarrier(c *Coordinator, call protocol.Call, lane int, done func([]*protocol.Transfer)) *Carrier {
	k := &Carrier{c: c, call: call, lane: c.lanes.all[lane], calls: c.lanes.calls[lane], done: done}
	k.submitFn, k.reportFn, k.batchedFn = k.submitQueued, k.report, k.completeBatched
	return k
}

// Start starts the transfers that it can and returns the rest, reusing batch's memory, for the
// blocking calls. It does not block. Only one goroutine may call it at a time.
func (k *Carrier) Start(batch []*protocol.Transfer) (rest []*protocol.Transfer) {
	if !k.calls.Enter(k.call.Epoch) {
		return batch
	}
	defer k.calls.Leave()
	im := k.c.images.find(k.call.Image)
	if im == nil || k.c.term.IsDown() || im.mapLoader.cold.Load() {
		return batch
	}
	k.mu.Lock()
	before := len(k.queue)
	rest = k.enqueue(im, batch)
	post := !k.posted && len(k.queue) > before
	k.posted = k.posted || post
	k.mu.Unlock()
	if post && k.lane.Post(k.submitFn) != nil {
		return append(rest, k.cancelQueued()...)
	}
	return rest
}

// enqueue queues the transfers that can start and returns the rest. The caller holds mu.
func (k *Carrier) enqueue(im *image, batch []*protocol.Transfer) (rest []*protocol.Transfer) {
	rest = batch[:0]
	im.mu.Lock()
	defer im.mu.Unlock()
	for _, t := range batch {
		f := im.prepareTransfer(t)
		if k.remote { // after prepareTransfer, so that a region being allocated is not granted
			im.remote.grantOnDemand(layout.Range{Off: t.Off, Len: int64(len(t.Buf))})
		}
		if f == nil {
			rest = append(rest, t)
			continue
		}
		f.carrier = k
		k.calls.Extend() // Start's own call keeps the count above 0
		switch {
		case f.saving:
			im.saver.enqueue(f)
		case f.batch:
			im.writer.enqueue(&f.write)
		default:
			k.queue = append(k.queue, f)
		}
	}
	return rest
}

// cancelQueued returns the transfers that the lane did not take because the engine is closing.
func (k *Carrier) cancelQueued() (rest []*protocol.Transfer) {
	for _, f := range k.takeQueued() {
		if f.saving { // an earlier call of Start has taken it
			k.c.term.Go(func() { f.giveBack(protocol.ErrUnsent) })
		} else {
			f.t.Done = false
			rest = k.finish(rest, f)
		}
	}
	return rest
}

// takeQueued empties the queue after a failed post.
func (k *Carrier) takeQueued() (queued []*activeTransfer) {
	k.mu.Lock()
	defer k.mu.Unlock()
	queued, k.queue = k.queue, nil
	k.posted = false
	return queued
}

// prepareTransfer acquires a transfer's range and sets up its I/O. It returns nil if that would
// need a wait or a recall. The caller holds mu.
func (im *image) prepareTransfer(t *protocol.Transfer) *activeTransfer {
	r := layout.Range{Off: t.Off, Len: int64(len(t.Buf))}
	if im.closed || im.lanes == nil || r.Len == 0 || r.Off < 0 || r.End() > im.length ||
		!im.sectorAligned(r) || !filesystem.IsAligned(t.Buf) || t.Write && im.readOnly ||
		im.filledBy != nil && im.load.left.Overlaps(r) {
		return nil
	}
	if t.Write && im.forgetting.canDescribe(r) {
		im.remote.regions.record(r, time.Now()) // a grant would be recalled at once
		return nil
	}
	f, ok := t.Executor.(*activeTransfer)
	if !ok {
		f = &activeTransfer{t: t}
		f.io.Done, f.io.Released, f.write.end = f.ioDone, f.ioReleased, f.batchDone
		t.Executor = f
	}
	f.rangeOp = protocol.Op{Range: r}
	if t.Write {
		f.rangeOp.Range = im.unitsAround(r)
	}
	if im.table.Begin(&f.rangeOp); !f.rangeOp.Runnable() { // a change holds the range
		im.locks.wake(im.table.End(&f.rangeOp))
		return nil
	}
	mode := writeInPlace
	if t.Write {
		mode = im.chooseMode(r)
	}
	if mode != writeInPlace && (mode != writeBatched || !im.c.term.BarrierPassed()) || !f.locate(im.view) {
		im.locks.wake(im.table.End(&f.rangeOp))
		return nil
	}
	if t.Write {
		im.writes.begin(&f.pending, r, t.Limit)
	}
	f.im, f.batch = im, mode == writeBatched
	f.saving = t.Write && im.saver.writer.Load().Needs(f.rangeOp.Range)
	if f.batch {
		f.write.P, f.write.Off, f.write.Done, f.write.err = t.Buf, t.Off, false, nil
		f.write.held, f.write.wait, f.write.partial = f.rangeOp.Range, changeWait{limit: t.Limit}, false
		return f
	}
	f.io.Code, f.io.FUA, f.stamp = uring.Read, false, im.fills.Stamp()
	if t.Write {
		f.io.Code, f.io.FUA = uring.Write, t.FUA
	} else if im.view != nil && f.io.Sibling == nil { // a hole
		f.io.Code = uring.Nop
	}
	f.io.File, f.io.Buf, f.io.Offset = im.lanes.uring, t.Buf, t.Off
	return f
}

// postRetry is the delay before another post to a lane whose mailbox is full.
const postRetry = time.Millisecond

// saveDone continues a write whose old data has been saved, or leaves it to the blocking call. It is called off the lane.
func (f *activeTransfer) saveDone(err error) {
	k := f.carrier
	if err != nil {
		f.giveBack(err)
		return
	}
	if f.batch {
		f.im.writer.enqueue(&f.write)
		return
	}
	k.mu.Lock()
	k.queue = append(k.queue, f)
	post := !k.posted
	k.posted = true
	k.mu.Unlock()
	if !post || k.lane.Post(k.submitFn) == nil {
		return
	}
	for _, queued := range k.takeQueued() {
		queued.giveBack(protocol.ErrUnsent)
	}
}

// giveBack reports a transfer that has not begun as not done. It is called off the lane.
func (f *activeTransfer) giveBack(cause error) {
	f.write.err = cause
	f.batchDone(cause)
}

// batchDone completes a batched write. It is called off the lane.
func (f *activeTransfer) batchDone(error) {
	k := f.carrier
	k.mu.Lock()
	k.batched = append(k.batched, f)
	post := !k.batchedPosted
	k.batchedPosted = true
	k.mu.Unlock()
	if !post {
		return
	}
	err := k.lane.Post(k.batchedFn)
	for ; errors.Is(err, uring.ErrQueueFull); err = k.lane.Post(k.batchedFn) {
		time.Sleep(postRetry)
	}
	if err != nil {
		k.completeBatched() // the lane has stopped, so there is no concurrent call
	}
}

// completeBatched completes the batched writes that have finished. Called on the lane.
func (k *Carrier) completeBatched() {
	k.mu.Lock()
	ended := k.batched
	k.batched, k.batchedPosted = nil, false
	k.mu.Unlock()
	for _, f := range ended {
		k.complete(f, f.write.err == nil)
	}
}

// submitQueued submits the queued transfers. Called on the lane.
func (k *Carrier) submitQueued() {
	k.mu.Lock()
	k.submitting, k.queue = k.queue, k.submitting[:0]
	k.posted = false
	k.mu.Unlock()
	for i, f := range k.submitting {
		k.submitting[i] = nil
		if k.c.term.IsDown() || f.t.Write && f.t.Limit.Passed() { // after Shutdown nothing may reach the device
			k.complete(f, false)
			continue
		}
		k.lane.Submit(&f.io)
	}
}

// ioDone is the Done callback of a transfer's I/O. NoLateWrite: an I/O that the kernel still holds
// stays in flight.
func (f *activeTransfer) ioDone(op *uring.Op) {
	if k := f.carrier; !op.Held {
		moved := !f.t.Write && f.im.fills.MovedSince(f.stamp, f.rangeOp.Range) || !f.endViewRead()
		k.complete(f, op.Err == nil && !moved && (!op.FUA || f.im.lanes.Alive() == nil))
	}
}

// ioReleased is called when the kernel releases an I/O that it held past its deadline.
func (f *activeTransfer) ioReleased() { f.carrier.complete(f, false) }

// complete adds a transfer to the next call of done. Called on the lane.
func (k *Carrier) complete(f *activeTransfer, done bool) {
	f.t.Done = done
	k.completed = append(k.completed, f)
	if len(k.completed) == 1 && k.lane.Post(k.reportFn) != nil {
		k.report()
	}
}

func (k *Carrier) report() {
	batch := k.finish(k.spare[:0], k.completed...)
	clear(k.completed)
	k.completed, k.spare = k.completed[:0], nil
	k.done(batch)
	clear(batch)
	k.spare = batch
}

// finish releases the ranges of transfers, ends their calls, and appends them to out. They all have the same image,
// which is not closed while one of them holds a range.
func (k *Carrier) finish(out []*protocol.Transfer, ended ...*activeTransfer) []*protocol.Transfer {
	im := ended[0].im
	im.mu.Lock()
	for _, f := range ended {
		if f.t.Write {
			im.writes.end(&f.pending)
		}
		im.locks.releaseLocked(&f.rangeOp)
	}
	im.mu.Unlock()
	for _, f := range ended {
		f.releaseSource()
		f.im, f.carrier, f.io.Buf, f.io.File, f.write.P = nil, nil, nil, nil, nil
		out = append(out, f.t)
		k.calls.Leave()
	}
	return out
}
