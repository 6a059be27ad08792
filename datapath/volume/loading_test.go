package volume

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// loadingCoordinator refuses all I/O until ready is set.
type loadingCoordinator struct {
	*fakeCoordinator
	ready          atomic.Bool
	refused, asked atomic.Int32
}

func (c *loadingCoordinator) Write(ctx context.Context, call protocol.Call, p []byte, off int64, fua bool) error {
	if !c.ready.Load() {
		c.refused.Add(1)
		return protocol.ErrLoading
	}
	return c.fakeCoordinator.Write(ctx, call, p, off, fua)
}

func (c *loadingCoordinator) Mapped(context.Context, protocol.Call, int64) (bool, int64, error) {
	c.asked.Add(1)
	if !c.ready.Load() {
		return true, 0, protocol.ErrLoading
	}
	return true, 4096, nil
}

// Writes wait on their node, beyond both limits. A host's write then gets a single ErrLate, and is not executed.
func TestIOWaitsForALoadingImage(t *testing.T) {
	im, fake := openGrantedWith(t, plainLane, Options{Redirected: MaxWriteWait, Queue: 4})
	c := &loadingCoordinator{fakeCoordinator: fake}
	defer c.ready.Store(true) // or a failure would keep the image open
	if err := im.v.Follow(t.Context(), c); err != nil {
		t.Fatal(err)
	}
	im.setRedirected(true)
	buf := poolBuffer(t, im)
	write := func(done func(error)) { im.Write(0, buf, 4096, false, done) }
	programWrite := start(t, im, write)
	eventually.True(t, "a question", func() bool { return c.asked.Load() > 0 })
	hostWrite := start(t, im, func(done func(error)) { Unit{im}.Write(0, buf, 0, false, done) })
	if err := <-start(t, im, write); !errors.Is(err, ErrBusy) {
		t.Errorf("a write beyond half of the queue: %v", err)
	}
	time.Sleep(MaxWriteWait + 500*time.Millisecond)
	if ended, sent := len(hostWrite)+len(programWrite), c.refused.Load(); ended > 0 || sent != 1 {
		t.Errorf("%d writes have ended, and %d were sent", ended, sent)
	}
	c.ready.Store(true)
	if err := <-hostWrite; !errors.Is(err, ErrLate) {
		t.Errorf("the host's write: %v", err)
	}
	if err := <-programWrite; err != nil || fake.written.Load() != 1 {
		t.Errorf("%d writes were executed: %v", fake.written.Load(), err)
	}
}
