package volume

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/protocol"
	"lunar/datapath/uring"
)

// cutOffCoordinator is on another node and answers no write.
type cutOffCoordinator struct {
	*fakeCoordinator
	limits    chan protocol.Limit // of the writes
	drains    atomic.Int32
	reachable atomic.Bool
}

func (c *cutOffCoordinator) Write(ctx context.Context, _ protocol.Call, _ []byte, _ int64, _ bool) error {
	c.limits <- protocol.LimitOf(ctx)
	<-ctx.Done()
	return protocol.ErrUnreachable
}

func (c *cutOffCoordinator) Drain(context.Context, protocol.Call) error {
	if c.drains.Add(1); !c.reachable.Load() {
		return protocol.ErrUnsent
	}
	return nil
}

// successor is the coordinator of the next term.
type successor struct{ *fakeCoordinator }

func (successor) Epoch() uint64 { return 2 }

func (successor) Attach(
	context.Context, protocol.NodeID, string, protocol.Holder,
) (protocol.Grant, protocol.HolderID, error) {
	return wholeGrant(2), 1, nil
}

// abortedWrite is an aborted write that a cutOffCoordinator may still make.
type abortedWrite struct {
	v        *Volume
	c        *cutOffCoordinator
	deadline time.Time
	answer   chan error
}

func abortUnansweredWrite(t *testing.T) abortedWrite {
	im, fake := openGranted(t, func(r *uring.Ring) Lane { return r })
	w := abortedWrite{v: im.v, answer: make(chan error, 1)}
	w.c = &cutOffCoordinator{fakeCoordinator: fake, limits: make(chan protocol.Limit, 1)}
	w.v.setReason(UserRequest, true)
	if err := w.v.Follow(t.Context(), w.c); err != nil {
		t.Fatal(err)
	}
	u, aborted := Unit{im}, new(atomic.Bool)
	_ = im.runOnLane(func(lane int, done func(error)) {
		u.For(lane, aborted)
		u.Write(lane, make([]byte, 512), 0, false, func(err error) { w.answer <- err })
		w.deadline = (<-w.c.limits).Deadline
		aborted.Store(true)
		u.Cancel(lane)
		done(nil)
	})
	for ; w.c.drains.Load() < 2; time.Sleep(time.Millisecond) {
		if len(w.answer) > 0 {
			t.Fatal("it has ended without a proof:", <-w.answer)
		}
	}
	return w
}

func TestUnansweredChangeFailsOnceItCannotTakeEffect(t *testing.T) {
	for name, x := range map[string]struct {
		event      func(w abortedWrite) error
		atDeadline bool
	}{
		"its coordinator confirms": {func(w abortedWrite) error { w.c.reachable.Store(true); return nil }, false},
		"another takes over": {func(w abortedWrite) error {
			return w.v.Follow(context.Background(), successor{w.c.fakeCoordinator})
		}, false},
		"there is no coordinator": {func(w abortedWrite) error { w.v.Orphan(); return nil }, true},
		"initiators are rejected": {func(w abortedWrite) error { w.v.RejectInitiators(true); return nil }, true},
		"the node is isolated":    {func(w abortedWrite) error { w.v.SetIsolated(true); return nil }, true},
		"the lease is lost":       {func(w abortedWrite) error { w.v.pause(LeaseLost); return nil }, true},
	} {
		t.Run(name, func(t *testing.T) {
			w := abortUnansweredWrite(t)
			if err := x.event(w); err != nil {
				t.Fatal(err)
			}
			select {
			case err := <-w.answer:
				if left := time.Until(w.deadline); !errors.Is(err, ErrLate) || x.atDeadline && left > 0 {
					t.Errorf("%v before its deadline: %v", left, err)
				}
			case <-time.After(w.v.opts.Redirected / 2):
				t.Error("it waits on")
			}
		})
	}
}

// A try in a slow period gets more time than the one after it.
func TestLaterTryDoesNotShortenTheWaitForAnUnansweredOne(t *testing.T) {
	im, fake := openGranted(t, func(r *uring.Ring) Lane { return r })
	rc, remote := &remoteCall{im: im}, &term{epoch: 1, c: &cutOffCoordinator{fakeCoordinator: fake}}
	now := time.Now()
	rc.recordTry(remote, now, now.Add(MaxWriteWait), protocol.ErrUnreachable)
	rc.recordTry(remote, now, now.Add(firstTryWait), protocol.ErrUnreachable)
	if wait := rc.unanswered.deadline.Sub(now); wait != MaxWriteWait {
		t.Errorf("it waits %v for a try that may begin within %v", wait, MaxWriteWait)
	}
}
