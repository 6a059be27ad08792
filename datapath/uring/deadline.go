package uring

import (
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// cancelRetry is the delay before a cancel request is retried when too many are in flight.
const cancelRetry = 10 * time.Millisecond

// expire handles the operations that are past their deadline. It does nothing before r.due.
func (r *Ring) expire() {
	if r.now < r.due {
		return
	}
	r.due = never
	r.eachQueue(func(l *opList) {
		r.failQueued(l, unix.ETIMEDOUT, func(op *Op) bool { return op.expires <= r.now })
		for op := l.head; op != nil; op = op.next {
			r.due = min(r.due, op.expires)
		}
	})
	for i := range r.slots {
		if op, ok := r.slots[i].owner.(*Op); ok {
			r.checkDeadline(op)
		}
	}
}

// failQueued fails the operations in l that satisfy cond.
func (r *Ring) failQueued(l *opList, cause syscall.Errno, cond func(*Op) bool) {
	gone := l.removeIf(cond)
	for op := gone.takeAll(); op != nil; {
		next := op.next
		r.failUnstarted(op, cause)
		op = next
	}
}

// checkDeadline cancels an operation in the kernel that is past its deadline. If the operation
// outlasts the cancellation too, it is reported as held.
func (r *Ring) checkDeadline(op *Op) {
	switch {
	case op.expires > r.now:
		r.due = min(r.due, op.expires)
	case !op.cancelSent:
		if op.cancelCause == 0 {
			op.cancelCause = unix.ETIMEDOUT
		}
		r.cancelInKernel(op)
	default:
		r.reportHeld(op)
	}
}

// cancelInKernel asks the kernel to cancel op. The caller has set op.cancelCause.
func (r *Ring) cancelInKernel(op *Op) {
	if op.fault.ignoresCancel() {
		op.cancelSent = true
	} else {
		op.cancelSent = r.cancelTag(r.tag(op.slot))
	}
	if op.cancelSent {
		r.expireAt(op, r.now+r.opts.Grace)
	} else {
		r.expireAt(op, r.now+cancelRetry)
	}
}

// Cancel ends op early, with ErrCanceled unless it completes before the kernel can cancel it. Done
// is called later in either case. Cancel does nothing if op is not in flight.
func (r *Ring) Cancel(op *Op) {
	switch op.state {
	case queued:
		r.eachQueue(func(l *opList) {
			r.failQueued(l, unix.ECANCELED, func(o *Op) bool { return o == op })
		})
	case inKernel:
		if op.cancelCause == 0 {
			op.cancelCause = unix.ECANCELED
			r.cancelInKernel(op)
		}
	}
}

// heldOp owns the slot of an operation that was reported as failed while the kernel still has its
// request.
type heldOp struct {
	file     *File
	buf      []byte
	released func()
}

// reportHeld fails op although the kernel still has its request. The slot keeps the buffer.
func (r *Ring) reportHeld(op *Op) {
	h := &heldOp{file: op.File, buf: op.Buf, released: op.Released}
	r.slots[op.slot].owner = h
	r.heldOps++
	r.engine.pin(h.buf)
	op.Held = true
	op.fail(kindOf(op.cancelCause), op.cancelCause)
	r.log.Warn("operation held by the kernel after its cancellation", "op", op.Code.String(), "offset", op.Offset, "bytes", len(op.Buf))
	r.done(op) // at once: Released must not come first
}

func (h *heldOp) complete(r *Ring, slot uint32, _ int32, _ uint32) {
	r.release(slot)
	r.inKernel--
	r.heldOps--
	h.file.returnRoom(r.index)
	r.engine.unpin(h.buf)
	r.releaseFile(h.file)
	if h.released != nil {
		h.released()
	}
}

// tick calls the OnTick hooks when they are due.
func (r *Ring) tick() {
	if r.now < r.nextTick {
		return
	}
	r.nextTick = r.now + tickPeriod
	r.keepsP = runtime.GOMAXPROCS(0) > r.opts.Rings
	now := r.engine.started.Add(r.now)
	for _, fn := range r.tickHooks {
		fn(now)
	}
}
