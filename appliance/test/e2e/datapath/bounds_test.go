package datapath

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

// holderRecorder is a coordinator that remembers the last holder to attach.
type holderRecorder struct {
	*coordinator.Coordinator
	holder protocol.Holder
}

func (h *holderRecorder) Attach(
	ctx context.Context, node protocol.NodeID, path string, holder protocol.Holder,
) (protocol.Grant, protocol.HolderID, error) {
	h.holder = holder
	return h.Coordinator.Attach(ctx, node, path, holder)
}

// TestWaitsAreBounded queues more I/O for a range than the limit allows. All of it must complete.
func TestWaitsAreBounded(t *testing.T) {
	var held *holderRecorder
	n := start(t, scratchDevice(t, filesystem.XFS, 320*mib).Path, 1, func(n *node) {
		n.options.Redirected = 300 * time.Millisecond
		n.wrapCoordinator = func(n *node) protocol.Coordinator {
			held = &holderRecorder{Coordinator: n.coord}
			return held
		}
	})
	im := n.create("a", 16*mib)
	recall := protocol.Recall{Call: protocol.Call{Image: im.ID(), Epoch: 1}, Number: 1 << 40, Range: layout.Range{Len: 4096}}
	if err := held.holder.Recall(ctx, recall); err != nil {
		t.Fatal(err)
	}
	const many = volume.MaxParked + 100
	results := make(chan error, many)
	p := n.engine.Pool().Get(4096)
	defer n.engine.Pool().Put(p)
	if err := n.engine.Ring(0).Post(func() {
		for range many {
			im.Read(0, p, 0, func(err error) { results <- err })
		}
	}); err != nil {
		t.Fatal(err)
	}
	busy, waited := 0, 0
	for range many {
		switch err := <-results; {
		case errors.Is(err, volume.ErrBusy):
			busy++
		case errors.Is(err, volume.ErrWaited):
			waited++
		}
	}
	if busy != 100 || waited != volume.MaxParked || n.vol.Status().Waiting != 0 {
		t.Fatalf("%d were refused, %d waited, %d wait still", busy, waited, n.vol.Status().Waiting)
	}
}

// fullLane is a lane whose mailbox refuses work while full is set.
type fullLane struct {
	*uring.Ring
	full *atomic.Bool
	seen *atomic.Int64
}

func (l fullLane) Post(fn func()) error {
	if l.full.Load() {
		l.seen.Add(1)
		return fmt.Errorf("post: %w: %w", uring.ErrQueueFull, unix.EAGAIN)
	}
	return l.Ring.Post(fn)
}

// TestAnswersWaitForAFullLane checks that a completion runs on its lane's thread even when the
// mailbox is full.
func TestAnswersWaitForAFullLane(t *testing.T) {
	var full atomic.Bool
	var seen atomic.Int64
	n := start(t, scratchDevice(t, filesystem.XFS, 320*mib).Path, 1,
		wrapLanes(func(_ int, r *uring.Ring) volume.Lane { return fullLane{r, &full, &seen} }))
	im := n.create("a", 16*mib)
	p := n.engine.Pool().Get(4096)
	defer n.engine.Pool().Put(p)
	results := make(chan error, 2)
	if err := n.vol.Redirect(ctx, volume.UserRequest, true); err != nil {
		t.Fatal(err)
	}
	write(t, im, pattern(4096, 1), 0)
	full.Store(true)
	if err := n.engine.Ring(0).Post(func() {
		im.Read(0, p, 0, func(err error) { results <- err })
		im.Unmap(0, 4096, 4096, func(err error) { results <- err })
	}); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the lane is full", func() bool { return seen.Load() > 0 })
	time.Sleep(50 * time.Millisecond)
	if len(results) > 0 {
		t.Error("answered on another thread")
	}
	full.Store(false)
	for range 2 {
		if err := <-results; err != nil {
			t.Error(err)
		}
	}
}

// TestShrunkDeviceIsAPathError shrinks a remote node's device. The resulting ENOSPC must not reach
// the initiator as a full volume.
func TestShrunkDeviceIsAPathError(t *testing.T) {
	loopdev.NeedsDirect(t)
	var cut atomic.Bool
	n := start(t, scratchDevice(t, filesystem.XFS, 320*mib).Path, 1,
		wrapRemoteLanes(func(_ int, r *uring.Ring) volume.Lane { return shrunkLane{r, &cut} }))
	im := n.create("a", 16*mib)
	write(t, im, pattern(mib, 1), 0)
	n.untilDirect(im, func() { write(t, im, pattern(4096, 1), 4096) })
	cut.Store(true)
	before := n.vol.Status().RedirectedWrite.IOs
	write(t, im, pattern(4096, 2), 4096)
	if n.vol.Status().RedirectedWrite.IOs == before || !bytes.Equal(read(t, im, 4096, 4096), pattern(4096, 2)) {
		t.Fatal("the write was not redirected")
	}
}

// shrunkLane is a lane whose device has become smaller than what is written.
type shrunkLane struct {
	*uring.Ring
	cut *atomic.Bool
}

func (l shrunkLane) Submit(op *uring.Op) {
	if !l.cut.Load() || op.Code != uring.Write {
		l.Ring.Submit(op)
		return
	}
	_ = l.Post(func() {
		op.Err = &uring.OpError{Code: op.Code, Offset: op.Offset, Errno: unix.ENOSPC, Kind: uring.ErrIO}
		op.Done(op)
	})
}
