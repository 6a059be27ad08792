package volume

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// An initiator that ends its session or aborts a command may at once write the same blocks through
// another node. So its commands that still wait here must not be executed.

// Cancelling a call that was sent resets its stream or connection and forces a retry of all other calls on
// it. So a cancelled call may run until it reaches this age. A change gets no longer than a disk
// would take.
const (
	cancelChangeAt = 10 * time.Millisecond
	cancelReadAt   = 200 * time.Millisecond
)

// For sets the flag that cancels the lane's next operation when it becomes true.
func (u Unit) For(lane int, gone *atomic.Bool) { u.v.freeLists[lane].aborted = gone }

// nextLimit returns the waitLimit of the lane's next operation.
func (u Unit) nextLimit(lane int, limit time.Duration) waitLimit {
	d := &u.v.freeLists[lane]
	p := waitLimit{maxWait: limit, aborted: d.aborted}
	if d.since != nil {
		p.since = *d.since
	}
	d.aborted, d.since = nil, nil
	return p
}

// continueWait is For for an operation that has waited already.
func (u Unit) continueWait(lane int, waited waitLimit) {
	d := &u.v.freeLists[lane]
	d.aborted, d.since = waited.aborted, &waited.since
}

// Cancel ends the lane's operations whose flag is set. Those that wait on this node end at once.
// Those that were sent end when they can have no later effect: see unanswered.go. Direct I/O in
// flight runs to completion, and a write counts as stalled until then. A read that waits for a fill
// of the cache continues too.
func (u Unit) Cancel(lane int) {
	im := u.Image
	im.scanStalls(lane)
	im.unpark(lane, time.Time{})
	im.lanes[lane].unmaps.cancel()
	im.v.retryIf(func(rc *remoteCall) bool { return rc.im == im && rc.limit.cancelled() })
	im.endRefused(lane)
}

// ErrUseOtherPath fails initiators' I/O while the volume rejects them.
var ErrUseOtherPath = fmt.Errorf("this node cannot serve now: use another path: %w", unix.EHOSTUNREACH)

// RejectInitiators (while on) fails all I/O of initiators that would have to wait, so that they
// switch to another node at once. I/O of local programs, which have no other path, keeps waiting.
func (v *Volume) RejectInitiators(on bool) {
	if v.rejecting.Swap(on) == on || !on {
		return
	}
	v.opts.Log.Warn("rejecting initiator I/O that would wait, so that hosts switch paths", "volume", v.opts.Name)
	for _, im := range v.openImages() {
		for lane := range im.lanes {
			_ = v.opts.Lanes[lane].Post(func() { im.rejectWaiting(lane) })
		}
	}
	v.retryIf(func(rc *remoteCall) bool { return rc.im.rejects(rc.limit) })
}

func (im *Image) rejectWaiting(lane int) {
	im.unpark(lane, time.Time{})
	im.endRefused(lane)
}

// endRefused ends the lane's cancelled and rejected calls. It needs no worker, since calls of other
// sessions may block all of them.
func (im *Image) endRefused(lane int) {
	for _, rc := range slices.Collect(maps.Keys(im.lanes[lane].calls)) {
		switch refused := im.refusal(rc.limit); {
		case refused == nil:
		case rc.queued.CompareAndSwap(true, false):
			rc.finish(refused)
		default:
			rc.cancelAt(rc.cancelAge())
		}
	}
	im.sweepSent(lane)
}

func (rc *remoteCall) cancelAge() time.Duration {
	if rc.limit.maxWait > 0 {
		return cancelChangeAt
	}
	return cancelReadAt
}

func (rc *remoteCall) cancelAt(age time.Duration) {
	time.AfterFunc(time.Until(rc.deadline.Add(age-rc.im.v.opts.Redirected)), rc.cancel)
}

// rejects reports whether an operation belongs to an initiator while these are rejected.
func (im *Image) rejects(limit waitLimit) bool { return limit.aborted != nil && im.v.rejecting.Load() }

// refusal returns the error for a cancelled or rejected operation, or nil.
func (im *Image) refusal(limit waitLimit) error {
	switch {
	case im.rejects(limit):
		return fmt.Errorf("image %s: %w", im.path, ErrUseOtherPath)
	case limit.cancelled():
		return im.lateError()
	}
	return nil
}

// cancel ends the present try.
func (rc *remoteCall) cancel() {
	if end := rc.cancelTry.Load(); end != nil {
		(*end)(protocol.ErrAbandoned)
	}
}

// tryContext returns the context of the next try. The caller calls done afterwards.
func (rc *remoteCall) tryContext(t *term) (ctx context.Context, done func()) {
	root := context.Background()
	if rc.change {
		root = protocol.WithLimit(root, rc.limitOfTry(t))
	}
	wanted, abandon := context.WithCancelCause(root)
	limited, end := context.WithDeadline(wanted, rc.waitDeadline())
	rc.cancelTry.Store(&abandon)
	if rc.im.refusal(rc.limit) != nil { // it may have been refused before the Store
		abandon(protocol.ErrAbandoned)
	}
	ctx, left := t.beginCall(context.WithValue(limited, parentContextKey{}, limited), true)
	return ctx, func() {
		left()
		end()
	}
}

// cancel fails the cancelled unmaps. If one is in a running batch, that whole batch is abandoned
// and the others are sent again.
func (q *unmapQueue) cancel() {
	for _, b := range q.running {
		for _, u := range b.requests {
			if u.limit.cancelled() {
				b.aborted.Store(true)
			}
		}
	}
	waiting := q.waiting
	q.waiting = nil
	completeAll(q.requeueUnexpired(waiting), ErrLate)
}
