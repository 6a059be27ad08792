package coordinator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A change must not begin after its protocol.Limit, or after the end of its call: its initiator may
// have written newer data since. It is returned instead, and its node sends it again if it is still
// wanted.

// maxRemoteWait is how long another node's change may wait for the barrier, its range or a recall,
// whatever its deadline. That node may have been cut off and killed, which its hosts see at once.
const maxRemoteWait = 100 * time.Millisecond

var errWriteWaited = fmt.Errorf("the write had to wait: %w", protocol.ErrUnsent)

// changeWait is the wait of a change before it begins. The zero value has no limit.
type changeWait struct {
	limit protocol.Limit
	ended <-chan struct{} // closed when the call has ended; may be nil

	granted bool // another node was granted a part of the range when the change got its lock
}

// waitOf returns the wait of the change that ctx belongs to.
func waitOf(ctx context.Context) changeWait {
	return changeWait{limit: protocol.LimitOf(ctx), ended: ctx.Done()}
}

// shortenedFor returns the wait with at most maxRemoteWait left if remote is set.
func (w changeWait) shortenedFor(remote bool) changeWait {
	if remote && (w.limit.Deadline.IsZero() || time.Until(w.limit.Deadline) > maxRemoteWait) {
		w.limit.Deadline = time.Now().Add(maxRemoteWait)
	}
	return w
}

// abandoned reports whether the sender has given the change up.
func (w changeWait) abandoned() bool {
	select {
	case <-w.ended:
		return true
	default:
		return w.limit.IsAborted()
	}
}

// over reports whether the change must not begin any more.
func (w changeWait) over() bool { return w.abandoned() || w.limit.Passed() }

// overAfterRecall is over for a change that has locked and recalled its range. See runInTime.
func (w changeWait) overAfterRecall() bool { return w.abandoned() || w.granted && w.over() }

// changeInTime is like change, but fails with errWriteWaited if fn would be late.
func (im *image) changeInTime(
	ctx context.Context, remote bool, r layout.Range, fn func() (effect.Kind, error),
) error {
	return im.runInTime(ctx, waitOf(ctx).shortenedFor(remote), &protocol.Op{Range: r}, fn)
}

// runInTime runs op as a change, unless wait is over. Once op has its range and no other node is
// granted any of it, every newer write waits for op. So time stops counting there: on a slow disk
// the wait for local I/O, and fn itself, could make every try fail.
func (im *image) runInTime(
	ctx context.Context, wait changeWait, op *protocol.Op, fn func() (effect.Kind, error),
) error {
	op, err := im.lockInTime(ctx, &wait, op)
	if err != nil {
		return err
	}
	return im.runChange(ctx, op, func() (effect.Kind, error) {
		if wait.overAfterRecall() {
			im.remote.recordAllocation(op.Range) // so that the next try needs no recall
			return effect.None, errWriteWaited
		}
		return fn()
	})
}

// lockInTime is the first half of runInTime. It returns the operation that holds the range, and sets wait.granted.
func (im *image) lockInTime(ctx context.Context, wait *changeWait, op *protocol.Op) (*protocol.Op, error) {
	if err := im.prepareChange(ctx, op); err != nil {
		return nil, err
	}
	return im.places.acquireInTime(ctx, wait, op)
}

// sweepInterval is how often a writeQueue looks for writes whose wait is over. Returning them only
// at their turn would hold up aborts, and on a slow disk would leave none for the next batch.
const sweepInterval = 25 * time.Millisecond

// scheduleSweep makes sure that a sweep follows. The caller holds mu.
func (q *writeQueue) scheduleSweep() {
	if !q.sweepDue {
		q.sweepDue = true
		time.AfterFunc(sweepInterval, q.sweep)
	}
}

// sweep returns the queued writes whose wait is over. Sweeps end when the queue is empty.
func (q *writeQueue) sweep() {
	var late []*mappingWrite
	q.mu.Lock()
	q.next = slices.DeleteFunc(q.next, func(w *mappingWrite) bool {
		over := w.wait.over()
		if over {
			late = append(late, w)
		}
		return over
	})
	if q.sweepDue = false; len(q.next) > 0 {
		q.scheduleSweep()
	}
	q.mu.Unlock()
	for _, w := range late {
		w.err = errWriteWaited
		w.end(w.err)
	}
}

// dropLate empties the writes of a batch whose wait is over. None of them may have begun. They fail
// when the batch is committed.
func dropLate(writes []*mappingWrite) {
	for _, w := range writes {
		if w.wait.over() {
			w.P, w.err = nil, errWriteWaited
		}
	}
}
