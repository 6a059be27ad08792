package volume

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/uring/uringtest"
	"lunar/internal/eventually"
)

// fakeCoordinator serves one image and grants all of it for writing.
type fakeCoordinator struct {
	protocol.Coordinator
	written, unmapped atomic.Int32 // by the coordinator
	onDetach          func() error
}

func (*fakeCoordinator) Epoch() uint64 { return 1 }

func (*fakeCoordinator) ClaimLocks(context.Context, protocol.NodeID, uint64, protocol.Claim) (c protocol.Claimed, err error) {
	return c, nil
}

func (*fakeCoordinator) Attach(context.Context, protocol.NodeID, string, protocol.Holder) (protocol.Grant, protocol.HolderID, error) {
	g := wholeGrant(1)
	g.Extents = []layout.Extent{{Len: g.Size, State: layout.Written}}
	return g, 1, nil
}

func (c *fakeCoordinator) Detach(context.Context, protocol.Call, protocol.HolderID) error {
	if c.onDetach != nil {
		return c.onDetach()
	}
	return nil
}

func (*fakeCoordinator) Acknowledge(context.Context, protocol.NodeID, uint64) error { return nil }
func (*fakeCoordinator) Space(context.Context) (s protocol.Space, err error)        { return s, nil }

func (c *fakeCoordinator) Write(context.Context, protocol.Call, []byte, int64, bool) error {
	c.written.Add(1)
	return nil
}

func (c *fakeCoordinator) CompareAndWrite(context.Context, protocol.Call, []byte, []byte, int64, bool) (int, error) {
	c.written.Add(1)
	return -1, nil
}

func (*fakeCoordinator) Read(context.Context, protocol.Call, []byte, int64) error { return nil }
func (*fakeCoordinator) Flush(context.Context, protocol.Call) error               { return nil }

func (c *fakeCoordinator) Unmap(_ context.Context, _ protocol.Call, ranges []layout.Range) error {
	c.unmapped.Add(int32(len(ranges)))
	return nil
}

// slowToFail is a lane whose path to the disk takes its time to fail writes. It lets one probe pass
// after that and holds the next, so that the path's state stays however slow the machine is.
type slowToFail struct {
	*uring.Ring
	failed bool
	reads  int // since it failed
	held   chan *uring.Op
}

func (l *slowToFail) Submit(op *uring.Op) {
	const probeReads = 3
	if op.Code != uring.Write {
		if l.failed {
			l.reads++
		}
		if l.reads == probeReads+1 {
			l.held <- op
			return
		}
		l.Ring.Submit(op)
		return
	}
	time.AfterFunc(MaxWriteWait+100*time.Millisecond, func() {
		_ = l.Post(func() {
			l.failed = true
			op.Err = &uring.OpError{Code: op.Code, Errno: unix.EIO, Kind: uring.ErrIO}
			op.Done(op)
		})
	})
}

// openGranted opens the image of a fakeCoordinator for the duration of a test.
func openGranted(t *testing.T, lane func(*uring.Ring) Lane) (*Image, *fakeCoordinator) {
	t.Helper()
	return openGrantedWith(t, lane, Options{})
}

// openGrantedWith is openGranted with further options.
func openGrantedWith(t *testing.T, lane func(*uring.Ring) Lane, o Options) (*Image, *fakeCoordinator) {
	t.Helper()
	loop := loopdev.Scratch(t, 1<<20, loopdev.Options{})
	e, c := uringtest.Open(t, uring.Options{}), &fakeCoordinator{}
	dev, err := device.Open(loop.Path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dev.Close() })
	o.Device, o.Engine, o.Coordinator, o.Lanes = dev, e, c, []Lane{lane(e.Ring(0))}
	v, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	im, err := v.OpenImage(t.Context(), "a")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		var err error
		if im.Layout() != nil { // else the test has closed it
			err = im.Close(context.Background())
		}
		if err = errors.Join(err, v.Close()); err != nil {
			t.Error(err)
		}
	})
	return im, c
}

// TestLateAfterTheDisk checks that a write which used up its limit on a failing disk is not
// redirected.
func TestLateAfterTheDisk(t *testing.T) {
	slow := &slowToFail{held: make(chan *uring.Op, 1)}
	im, c := openGranted(t, func(r *uring.Ring) Lane { slow.Ring = r; return slow })
	pool := im.v.opts.Engine.Pool()
	buf := pool.Get(4096)
	defer pool.Put(buf)
	write := func(lane int, done func(error)) { Unit{im}.Write(lane, buf, 0, false, done) }
	// Until then writes are redirected at once.
	eventually.True(t, "the device to be open for writes", func() bool { return im.v.writer.use() != nil })
	if err := im.runOnLane(write); !errors.Is(err, ErrLate) || c.written.Load() != 0 {
		t.Errorf("%v; made %d times", err, c.written.Load())
	}
	eventually.True(t, "a probe has found the disk healthy", func() bool { return len(slow.held) > 0 })
	defer func() { _ = slow.Post(func() { slow.Ring.Submit(<-slow.held) }) }()
	if err := im.runOnLane(write); err != nil || c.written.Load() != 1 {
		t.Errorf("sent again: %v; made %d times", err, c.written.Load())
	}
}

// TestLateUnmapIsLateAlone checks that an initiator's late unmap does not fail those of local
// programs.
func TestLateUnmapIsLateAlone(t *testing.T) {
	im, c := openGranted(t, func(r *uring.Ring) Lane { return r })
	if err := im.v.Suspend(t.Context(), LeaseLost); err != nil {
		t.Fatal(err)
	}
	answers := [3]chan error{make(chan error, 1), make(chan error, 1), make(chan error, 1)}
	err := im.runOnLane(func(_ int, queued func(error)) {
		// the others queue behind it
		Unit{im}.Unmap(0, 0, 4096, func(err error) { answers[0] <- err })
		Unit{im}.Unmap(0, 0, 4096, func(err error) { answers[1] <- err })
		im.Unmap(0, 4096, 4096, func(err error) { answers[2] <- err })
		queued(nil)
	})
	if err != nil {
		t.Fatal(err)
	}
	time.Sleep(MaxWriteWait + 100*time.Millisecond)
	im.v.Resume(LeaseLost)
	for i, answer := range answers {
		if err := <-answer; errors.Is(err, ErrLate) != (i < 2) || i == 2 && err != nil {
			t.Errorf("unmap %d: %v", i, err)
		}
	}
	if n := c.unmapped.Load(); n != 1 {
		t.Errorf("%d ranges were unmapped", n)
	}
}
