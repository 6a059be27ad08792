package volume

import (
	"context"
	"errors"
	"time"

	"lunar/datapath/protocol"
)

// Once a change has failed here, or its abort is complete, its sender may write newer data through
// another node. So a change that a remote coordinator has not answered fails only when it can no
// longer take effect there.

// unansweredTry is the last try of a change that may still be at the coordinator.
type unansweredTry struct {
	epoch    uint64
	deadline time.Time // after which the coordinator does not begin it
	failure  error     // the call's result; nil while the call is still tried
}

// firstTryWait is how long the first try of a change may wait at a remote coordinator, and so about
// how long an abort takes on a node that is cut off. Each further try gets twice as long, so that a
// slow network or disk still makes progress.
const firstTryWait = 500 * time.Millisecond

// slowPeriod is how long tries get all their time after the coordinator has answered one slowly. Under
// a steady backlog each change would otherwise be sent twice.
const slowPeriod = 10 * time.Second

// limitOfTry returns the limit of the change's next try in term t.
func (rc *remoteCall) limitOfTry(t *term) protocol.Limit {
	limit := rc.limit.ofTry()
	if _, remote := t.c.(protocol.Drainer); !remote || rc.im.v.coordinatorIsSlow() {
		return limit
	}
	rc.tryWait = min(max(2*rc.tryWait, firstTryWait), MaxWriteWait)
	if sooner := time.Now().Add(rc.tryWait); sooner.Before(limit.Deadline) {
		limit.Deadline = sooner
	}
	return limit
}

func (v *Volume) coordinatorIsSlow() bool {
	last := v.slowAnswer.Load()
	return last != nil && time.Since(*last) < slowPeriod
}

// recordTry records the result of a try of a change in term t.
func (rc *remoteCall) recordTry(t *term, began, deadline time.Time, err error) {
	if now := time.Now(); now.Sub(began) > firstTryWait && !errors.Is(err, protocol.ErrUnreachable) {
		rc.im.v.slowAnswer.Store(new(now))
	}
	_, remote := t.c.(protocol.Drainer)
	harmless := err == nil || errors.Is(err, protocol.ErrUnsent) || errors.Is(err, protocol.ErrStale)
	if remote && !harmless && (errors.Is(err, protocol.ErrUnreachable) || t.hasEnded()) {
		if earlier := rc.unanswered; earlier != nil && earlier.deadline.After(deadline) {
			deadline = earlier.deadline // it was sent in a slow period
		}
		rc.unanswered = &unansweredTry{epoch: t.epoch, deadline: deadline}
	}
}

// draining reports whether the call has failed and only waits for its unanswered try.
func (rc *remoteCall) draining() bool { return rc.unanswered != nil && rc.unanswered.failure != nil }

// endIfDrained ends a call that is draining, or lets it wait for another look. It runs on a worker.
func (rc *remoteCall) endIfDrained() {
	if rc.drained() {
		rc.post(rc.unanswered.failure)
		return
	}
	rc.im.v.retryLater(rc)
}

// SetIsolated says whether this node has lost contact with all others.
func (v *Volume) SetIsolated(on bool) { v.isolated.Store(on) }

// drained reports whether the unanswered try is over. Its coordinator confirms that, and a later one
// has fenced it. A node that can ask neither relies on the try's deadline, so that its initiators
// can move to another node. Options.Redirected bounds the wait.
func (rc *remoteCall) drained() bool {
	v, now := rc.im.v, time.Now()
	t := v.term.Load()
	alone := t.c == nil || v.isolated.Load() || v.rejecting.Load() || v.pauseReasons.Load() != 0
	if t.epoch > rc.unanswered.epoch || alone && now.After(rc.unanswered.deadline) ||
		rc.overdue(now) || rc.im.gone.Load() != nil {
		return true
	}
	coordinator, ok := t.c.(protocol.Drainer)
	if !ok {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), retryInterval)
	defer cancel()
	return coordinator.Drain(ctx, protocol.Call{Image: rc.im.id, Epoch: t.epoch}) == nil
}
