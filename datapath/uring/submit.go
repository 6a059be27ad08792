package uring

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// opList is a FIFO of operations, linked through Op.next.
type opList struct {
	head, tail *Op
	n          int
}

func (l *opList) empty() bool { return l.head == nil }

func (l *opList) push(op *Op) {
	op.next = nil
	if l.tail == nil {
		l.head = op
	} else {
		l.tail.next = op
	}
	l.tail = op
	l.n++
}

func (l *opList) pop() *Op {
	op := l.head
	if l.head = op.next; l.head == nil {
		l.tail = nil
	}
	op.next = nil
	l.n--
	return op
}

// takeAll empties the list and returns its operations, linked through next.
func (l *opList) takeAll() *Op {
	head := l.head
	*l = opList{}
	return head
}

// removeIf takes out every operation for which cond holds, in order.
func (l *opList) removeIf(cond func(*Op) bool) (out opList) {
	var rest opList
	for op := l.takeAll(); op != nil; {
		next := op.next
		if cond(op) {
			out.push(op)
		} else {
			rest.push(op)
		}
		op = next
	}
	*l = rest
	return out
}

// Submit starts op. Done is never called before Submit has returned. The operations of a ring start
// in submission order, except that those for other devices overtake those for a device whose queue
// is full. They complete in any order. An operation waits while Options.InFlight are in the kernel,
// or as many as the device takes. If Options.Queue already wait, op fails with ErrQueueFull.
func (r *Ring) Submit(op *Op) {
	op.N, op.Err, op.Held, op.tries, op.cancelCause, op.cancelSent = 0, nil, false, 0, 0, false
	op.useIoctl = false
	if kind := r.checkSubmit(op); kind != nil {
		r.failLater(op, kind, errnos[kind])
		return
	}
	if op.File != nil {
		op.File.uses[r.index].ops++
	}
	limit := op.Deadline
	if limit <= 0 {
		limit = r.opts.Deadline
	}
	r.expireAt(op, r.now+limit)
	if op.Mark != 0 {
		r.clock.Queued(op.Mark)
	}
	if r.startsUrgently(op) {
		r.start(op)
		return
	}
	if r.queue.empty() && r.inKernel < r.opts.InFlight {
		r.startOrQueue(op)
		return
	}
	op.state = queued
	r.queue.push(op)
}

// urgentSlots is how many operations a ring may have in the kernel beyond Options.InFlight; see Op.Urgent.
const urgentSlots = 1024

func (r *Ring) startsUrgently(op *Op) bool {
	return op.Urgent && r.inKernel < r.opts.InFlight+urgentSlots
}

// checkSubmit returns the sentinel with which op must be refused, or nil.
func (r *Ring) checkSubmit(op *Op) error {
	switch {
	case op.Code >= numCodes || !codes[op.Code].check(op):
		return ErrInvalid
	case r.closing || op.File != nil && op.File.closing.Load():
		return ErrClosed
	case r.waiting() >= r.opts.Queue && !r.startsUrgently(op):
		return ErrQueueFull
	}
	return nil
}

// smallTransfer is the largest transfer that start submits early. For larger transfers, the head start is too short to
// pay for more system calls.
const smallTransfer = 16 << 10

// start issues the remaining part of op.
func (r *Ring) start(op *Op) {
	op.slot = r.acquire(op)
	r.inKernel++
	r.unsubmitted++
	op.File.takeRoom(r.index)
	op.state = inKernel
	if op.Mark != 0 {
		r.clock.Issued(op.Mark)
	}
	if op.useIoctl {
		r.discardByIoctl(op)
		return
	}
	e := r.sqe()
	codes[op.Code].prep(r, op, e)
	if op.Sibling != nil && codes[op.Code].transfer {
		e.UseDescriptor(int32(op.Sibling.Fd()))
	} else if op.File != nil && !op.File.fixed {
		e.UseDescriptor(int32(op.File.fd))
	}
	if op.File != nil && op.File.queue.blocks {
		r.offload(e)
	}
	if op.fault != nil {
		op.fault.alter(r, op, e)
	}
	e.Tag(r.tag(op.slot))
	// One receive can bring a whole queue of commands. The devices start on the first commands while the
	// rest is parsed. Each such enter at least doubles the submitted operations, so a burst needs few enters.
	if len(op.Buf) <= smallTransfer && r.devicesRunLow(0) {
		r.submitSQEs(false)
	}
}

// refill starts waiting operations as far as the limits allow.
func (r *Ring) refill() {
	if len(r.saturated) > 0 {
		r.refillSaturated()
	}
	for !r.queue.empty() && r.inKernel < r.opts.InFlight {
		r.startOrQueue(r.queue.pop())
	}
}

// failLater fails op and leaves the call of Done to runLater.
func (r *Ring) failLater(op *Op, kind error, errno syscall.Errno) {
	op.fail(kind, errno)
	op.state = finished
	r.finished.push(op)
}

// failUnstarted fails an op that was accepted but is not in the kernel.
func (r *Ring) failUnstarted(op *Op, errno syscall.Errno) {
	r.releaseFile(op.File)
	r.failLater(op, kindOf(errno), errno)
}

func (r *Ring) releaseFile(f *File) {
	if f == nil {
		return
	}
	use := &f.uses[r.index]
	use.ops--
	use.notifyIfIdle()
}

// done gives op back to its owner.
func (r *Ring) done(op *Op) {
	op.state = idle
	op.next, op.fault = nil, nil
	if op.Done != nil {
		op.Done(op)
	}
}

// complete handles the completion of one request of op.
func (op *Op) complete(r *Ring, slot uint32, res int32, _ uint32) {
	r.release(slot)
	r.inKernel--
	op.File.returnRoom(r.index)
	if op.Mark != 0 {
		r.clock.Completed(op.Mark)
	}
	if op.fault != nil {
		res = op.fault.result(res)
	}
	if res < 0 {
		op.handleErrno(r, syscall.Errno(-res))
		return
	}
	if !codes[op.Code].transfer {
		op.end(r)
		return
	}
	op.N += int(res)
	switch {
	case op.N >= len(op.Buf):
		op.end(r)
	case res == 0:
		op.endWith(r, ErrShort, unix.EIO)
	case op.cancelCause != 0:
		op.endWith(r, kindOf(op.cancelCause), op.cancelCause)
	default:
		op.tries = 0
		r.start(op)
	}
}

// handleErrno retries op, falls back to another method or fails it. An ECANCELED that was not
// requested is retried: the kernel returns it for a request that has not begun when it cannot start
// a worker, as for a thread that keeps receiving signals.
func (op *Op) handleErrno(r *Ring, e syscall.Errno) {
	interrupted := e == unix.EINTR || e == unix.ECANCELED || e == unix.EAGAIN
	switch {
	case op.cancelCause != 0 && interrupted:
		op.endWith(r, kindOf(op.cancelCause), op.cancelCause)
	case interrupted && op.tries < maxTries:
		op.tries++
		r.start(op)
	case e == unix.EINVAL && op.Code == Read && op.N%512 != 0:
		op.endWith(r, ErrShort, unix.EIO) // direct I/O met the end of the file inside a sector
	case op.Code == Discard && op.File.block && !op.useIoctl && (e == unix.EOPNOTSUPP || e == unix.EINVAL):
		op.useIoctl = true
		r.start(op)
	default:
		op.endWith(r, kindOf(e), e)
	}
}

func (op *Op) endWith(r *Ring, kind error, errno syscall.Errno) {
	op.fail(kind, errno)
	op.end(r)
}

func (op *Op) end(r *Ring) {
	r.releaseFile(op.File)
	r.done(op)
}

// expireAt sets the time at which expire next handles op.
func (r *Ring) expireAt(op *Op, at time.Duration) {
	op.expires = at
	r.due = min(r.due, at)
}
