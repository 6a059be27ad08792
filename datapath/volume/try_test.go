package volume

import (
	"context"
	"testing"
	"time"

	"lunar/datapath/protocol"
	"lunar/datapath/uring"
)

// backloggedCoordinator is on another node, and reaches each write after its first try's deadline.
type backloggedCoordinator struct {
	*fakeCoordinator
	waits chan time.Duration // that the tries were given
}

func (c backloggedCoordinator) Write(ctx context.Context, _ protocol.Call, _ []byte, _ int64, _ bool) error {
	const backlog = firstTryWait + 100*time.Millisecond
	wait := time.Until(protocol.LimitOf(ctx).Deadline)
	c.waits <- wait
	if time.Sleep(backlog); wait < backlog { // not by the clock: a busy machine sleeps longer
		return protocol.ErrStale // as NBD returns a change
	}
	return nil
}

func (backloggedCoordinator) Drain(context.Context, protocol.Call) error { return nil }

func TestOnlyOneWriteIsRepeatedUnderABacklog(t *testing.T) {
	im, fake := openGranted(t, func(r *uring.Ring) Lane { return r })
	c := backloggedCoordinator{fake, make(chan time.Duration, 16)}
	im.v.setReason(UserRequest, true)
	if err := im.v.Follow(t.Context(), c); err != nil {
		t.Fatal(err)
	}
	const writes = 2
	for range writes {
		if _, err := im.WriteAt(make([]byte, 512), 0); err != nil {
			t.Fatal(err)
		}
	}
	if tries, first := len(c.waits), <-c.waits; tries != writes+1 || first > firstTryWait {
		t.Errorf("%d tries, the first with %v", tries, first)
	}
}
