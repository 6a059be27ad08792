package volume

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"lunar/datapath/protocol"
	"lunar/datapath/uring"
)

// remoteCall is one operation that a worker sends to the coordinator. Without a coordinator it
// waits in the retryQueue until its image is attached to the next.
type remoteCall struct {
	im       *Image
	lane     int
	deadline time.Time
	tried    *term // term of the last try, or nil
	do       callFunc
	done     func(error)
	limit    waitLimit
	pending  protocol.PendingIO

	change     bool           // of the image's data: each try carries a protocol.Limit
	unanswered *unansweredTry // nil: no try can take effect any more
	tryWait    time.Duration  // of the last try at a remote coordinator

	cancelTry atomic.Pointer[context.CancelCauseFunc] // cancels the last try
	// waits for a worker; clearing it takes ownership
	queued atomic.Bool

	lockLosses uint64 // the image's count when the call began
}

// callFunc makes one try of a remoteCall.
type callFunc func(ctx context.Context, c protocol.Coordinator, call protocol.Call) error

// send runs do on a worker and calls done on the lane. Called on the lane.
func (im *Image) send(lane int, limit waitLimit, do callFunc, done func(error)) {
	im.sendSince(time.Now(), &remoteCall{lane: lane, limit: limit, do: do, done: done})
}

// sendChange is send for an operation that changes the image's data.
func (im *Image) sendChange(lane int, limit waitLimit, do callFunc, done func(error)) {
	im.sendSince(time.Now(), &remoteCall{lane: lane, limit: limit, do: do, done: done, change: true})
}

// sendSince starts a call that has been waiting since the given time.
func (im *Image) sendSince(since time.Time, rc *remoteCall) {
	v, lane := im.v, rc.lane
	if v.remoteCalls.Add(1) > im.queueLimit() {
		v.remoteCalls.Add(-1)
		rc.done(fmt.Errorf("image %s: %w", im.path, ErrBusy))
		return
	}
	clock := v.freeLists[lane].timer
	clock.Redirected(clock.Take()) // reads and writes have taken their mark already
	rc.im, rc.deadline = im, since.Add(v.opts.Redirected)
	rc.limit, rc.lockLosses = rc.limit.started(), im.lockLosses.Load()
	im.lanes[lane].redirected.Begin(&rc.pending, protocol.Everywhere)
	im.lanes[lane].calls[rc] = struct{}{}
	rc.enqueue()
}

// enqueue hands the call to a worker. Until one takes it, its lane may end it, unless a try is
// unanswered.
func (rc *remoteCall) enqueue() {
	switch workers := rc.im.v.workers; {
	case rc.draining():
		workers.runFor(rc.im, rc.endIfDrained)
	case rc.unanswered != nil:
		workers.runFor(rc.im, rc.run)
	default:
		rc.queued.Store(true)
		workers.runFor(rc.im, rc.runQueued)
	}
}

func (rc *remoteCall) runQueued() {
	if !rc.queued.CompareAndSwap(true, false) { // its lane has answered it
		rc.im.v.remoteCalls.Add(-1)
		return
	}
	rc.run()
}

// run tries once. It runs on a worker.
func (rc *remoteCall) run() {
	t, a, err := rc.route()
	switch {
	case err != nil:
		rc.end(err)
		return
	case rc.im.lockLosses.Load() != rc.lockLosses:
		rc.end(fmt.Errorf("image %s: %w", rc.im.path, ErrLockLost))
		return
	case rc.overdue(time.Now()):
		rc.end(rc.timeoutError(nil))
		return
	case rc.im.refusal(rc.limit) != nil:
		rc.end(rc.im.refusal(rc.limit))
		return
	case a == nil:
		rc.im.v.retryLater(rc)
		return
	case rc.limit.expired():
		rc.end(rc.im.lateError())
		return
	}
	began := time.Now()
	rc.afterTry(began, rc.try(t, a.call, began))
}

// afterTry ends the call or has it tried again. It does not block.
func (rc *remoteCall) afterTry(began time.Time, err error) {
	t := rc.tried
	if errors.Is(err, protocol.ErrLoading) {
		rc.im.recordLoading(t)
	}
	refused := rc.im.refusal(rc.limit)
	switch {
	case refused != nil && err != nil:
		rc.end(errors.Join(refused, err))
	case errors.Is(err, context.DeadlineExceeded) && rc.im.v.outage.is(ArrayOutage):
		rc.im.v.retryLater(rc)
	case !t.shouldRetry(err):
		rc.end(err)
	case rc.overdue(time.Now()):
		rc.end(rc.timeoutError(err))
	case time.Since(began) >= retryInterval: // the try took long enough to need no delay
		rc.enqueue()
	default:
		rc.im.v.retryLater(rc)
	}
}

// try calls the coordinator of t.
func (rc *remoteCall) try(t *term, call protocol.Call, began time.Time) error {
	call.Retry, rc.tried = rc.tried != nil, t
	ctx, done := rc.tryContext(t)
	defer done()
	err := rc.do(ctx, t.c, call)
	if rc.change {
		rc.recordTry(t, began, protocol.LimitOf(ctx).Deadline, err)
	}
	return err
}

func (rc *remoteCall) timeoutError(err error) error {
	return errors.Join(fmt.Errorf("image %s: no coordinator: %w", rc.im.path, ErrWaited), err)
}

// end completes the call, once no try of it can take effect any more.
func (rc *remoteCall) end(err error) {
	if err == nil || rc.unanswered == nil {
		rc.post(err)
		return
	}
	rc.unanswered.failure = err
	rc.enqueue()
}

// post posts the call's completion to its lane.
func (rc *remoteCall) post(err error) {
	v := rc.im.v
	finish := func() {
		v.remoteCalls.Add(-1)
		rc.finish(err)
	}
	if v.opts.Lanes[rc.lane].Post(finish) != nil { // the caller may be that lane, and must not wait
		v.workers.run(func() { v.postOrRun(context.Background(), rc.lane, finish) })
	}
}

// finish completes the call. Called on the lane.
func (rc *remoteCall) finish(err error) {
	rc.im.lanes[rc.lane].redirected.End(&rc.pending)
	delete(rc.im.lanes[rc.lane].calls, rc)
	rc.done(err)
}

// route returns the term and the attachment through which the image reaches its coordinator. The
// attachment is nil while calls must wait. It returns ErrGone if the file is gone, and ErrOffline
// if the wait would be in vain.
func (im *Image) route() (*term, *imageAttachment, error) {
	if gone := im.gone.Load(); gone != nil {
		return nil, nil, gone
	}
	t, a := im.v.term.Load(), im.attached.Load()
	if t.offline {
		return nil, nil, fmt.Errorf("image %s: %w", im.path, ErrOffline)
	}
	if t.c == nil || a == nil || a.epoch != t.epoch || im.stale.Load() {
		return t, nil, nil
	}
	return t, a, nil
}

// retryQueue holds the calls that wait for a coordinator. Options.Queue bounds these and the
// running calls together.
type retryQueue struct {
	mu  sync.Mutex // guards all
	all []*remoteCall
}

// retryLater adds a call to the retryQueue.
func (v *Volume) retryLater(rc *remoteCall) {
	im, tried, draining := rc.im, rc.tried, rc.draining()
	v.retries.mu.Lock()
	v.retries.all = append(v.retries.all, rc)
	v.retries.mu.Unlock()
	v.monitor.scheduleRetry()
	if draining {
		return
	}
	// changed since the caller looked
	if t, a, err := rc.route(); err != nil || a != nil && t != tried || im.refusal(rc.limit) != nil {
		v.retryImage(im)
	}
}

// retryImage retries the waiting calls of im.
func (v *Volume) retryImage(im *Image) {
	v.retryIf(func(rc *remoteCall) bool { return rc.im == im && !rc.draining() })
}

// retryIf retries the waiting calls that match, and returns how many remain.
func (v *Volume) retryIf(match func(*remoteCall) bool) (left int) {
	s := &v.retries
	s.mu.Lock()
	defer s.mu.Unlock()
	kept := s.all[:0]
	for _, rc := range s.all {
		if match(rc) {
			rc.enqueue()
		} else {
			kept = append(kept, rc)
		}
	}
	clear(s.all[len(kept):])
	s.all = kept
	return len(kept)
}

// retryDue retries the waiting calls that can reach a coordinator now, have timed out or are draining.
func (v *Volume) retryDue(now time.Time) (left int) {
	return v.retryIf(func(rc *remoteCall) bool {
		_, a, err := rc.route()
		return a != nil || err != nil || rc.overdue(now) || rc.draining()
	})
}

// postOrRun runs fn on the lane's thread, or on the caller's if the lane has stopped. ctx must
// never end. Called by workers.
func (v *Volume) postOrRun(ctx context.Context, lane int, fn func()) {
	if v.post(ctx, lane, fn) != nil {
		fn()
	}
}

// postRetry is the delay before another post to a lane whose mailbox is full.
const postRetry = time.Millisecond

// post runs fn on the lane's thread, and waits while its mailbox is full. Not called on lanes.
func (v *Volume) post(ctx context.Context, lane int, fn func()) error {
	err := v.opts.Lanes[lane].Post(fn)
	for ; errors.Is(err, uring.ErrQueueFull) && ctx.Err() == nil; err = v.opts.Lanes[lane].Post(fn) {
		time.Sleep(postRetry)
	}
	return err
}
