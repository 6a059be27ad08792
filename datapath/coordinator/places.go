package coordinator

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A change waits for the I/O under way in its range. On a slow disk that wait alone can exceed the change's limit, so
// the change is returned just when it gets the range. If the range were released then, the I/O behind it would start,
// and the next try would wait just as long. The range therefore stays locked for a moment, and the next try takes the
// lock over.
//
// No limit is extended by this. The late try does nothing, and the try that takes its place is checked against its
// own limit like any other. It may belong to another command, for which the lock is just as valid.

// keepPlaceFor is how long a range stays locked for the next try. It covers a node's pause before a retry, and a round
// trip.
const keepPlaceFor = 250 * time.Millisecond

// keptPlaces holds the locks of an image's returned changes. Each is exclusive, and nothing was recalled for it yet.
type keptPlaces struct {
	im *image

	mu  sync.Mutex // guards ops
	ops []*keptPlace
}

// keptPlace is one period for which a lock is kept.
type keptPlace struct{ *protocol.Op }

// take removes and returns the first lock that matches, or nil.
func (k *keptPlaces) take(match func(*keptPlace) bool) *protocol.Op {
	k.mu.Lock()
	defer k.mu.Unlock()
	i := slices.IndexFunc(k.ops, match)
	if i < 0 {
		return nil
	}
	op := k.ops[i].Op
	k.ops = slices.Delete(k.ops, i, i+1)
	return op
}

// takeFor removes and returns a lock that is valid for op, or nil.
func (k *keptPlaces) takeFor(op *protocol.Op) *protocol.Op {
	return k.take(func(p *keptPlace) bool {
		return p.Range == op.Range && p.Resizes == op.Resizes && p.Recalls == op.Recalls
	})
}

// has reports whether a lock of exactly r is kept.
func (k *keptPlaces) has(r layout.Range) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.ContainsFunc(k.ops, func(p *keptPlace) bool { return p.Range == r })
}

// keep keeps op's range locked for keepPlaceFor, unless acquireInTime takes the lock over.
func (k *keptPlaces) keep(op *protocol.Op) {
	place := &keptPlace{op}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.ops = append(k.ops, place)
	time.AfterFunc(keepPlaceFor, func() {
		if k.take(func(p *keptPlace) bool { return p == place }) != nil {
			k.im.locks.release(op)
		}
	})
}

// acquireInTime locks the range of a change, and returns the operation that holds the lock: op, or that of an earlier
// try. It fails with errWriteWaited if wait is over by then.
//
// It sets wait.granted before its last look at the deadline. Once the deadline has passed, a node may write newer data and
// then lose its grant to a recall for the same region, so a later reading would let the late change run.
func (k *keptPlaces) acquireInTime(ctx context.Context, wait *changeWait, op *protocol.Op) (*protocol.Op, error) {
	if wait.over() {
		return nil, errWriteWaited
	}
	if kept := k.takeFor(op); kept != nil {
		op = kept
	} else if err := k.im.locks.acquire(ctx, op); err != nil {
		return nil, err
	}
	k.im.mu.Lock()
	wait.granted = k.im.table.Granted(op.Range)
	k.im.mu.Unlock()
	switch {
	case !wait.over():
		return op, nil
	case wait.abandoned():
		k.im.locks.release(op)
	default:
		k.keep(op)
	}
	return nil, errWriteWaited
}

// acquireBothInTime is acquireInTime for two ranges of the image that do not overlap. Their waits have the same limit.
func (k *keptPlaces) acquireBothInTime(ctx context.Context, a, b *lockedRange) error {
	if a.wait.over() {
		return errWriteWaited
	}
	if err := k.acquireBoth(ctx, a, b); err != nil {
		return err
	}
	k.im.mu.Lock()
	a.wait.granted, b.wait.granted = k.im.table.Granted(a.op.Range), k.im.table.Granted(b.op.Range)
	k.im.mu.Unlock()
	if !a.wait.over() {
		return nil
	}
	giveBack := k.keep
	if a.wait.abandoned() {
		giveBack = k.im.locks.release
	}
	giveBack(a.op)
	giveBack(b.op)
	return errWriteWaited
}

// acquireBoth takes over two kept locks, or else queues both operations at once. It never holds one range while it
// queues for the other: a change of both could have queued in between, and each would wait for the other.
func (k *keptPlaces) acquireBoth(ctx context.Context, a, b *lockedRange) error {
	keptA, keptB := k.takeFor(a.op), k.takeFor(b.op)
	if keptA != nil && keptB != nil {
		a.op, b.op = keptA, keptB
		return nil
	}
	if single := cmp.Or(keptA, keptB); single != nil {
		k.im.locks.release(single)
	}
	k.im.mu.Lock()
	readyA := k.im.locks.enqueue(a.op)
	readyB := k.im.locks.enqueue(b.op)
	k.im.mu.Unlock()
	if err := k.im.locks.awaitRange(ctx, a.op, readyA); err != nil {
		k.im.locks.release(b.op)
		return err
	}
	if err := k.im.locks.awaitRange(ctx, b.op, readyB); err != nil {
		k.im.locks.release(a.op)
		return err
	}
	return nil
}
