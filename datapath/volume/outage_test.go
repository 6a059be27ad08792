package volume

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring"
	"lunar/internal/eventually"
)

func plainLane(r *uring.Ring) Lane { return r }

// start begins an operation on the lane, and returns the channel for its result.
func start(t *testing.T, im *Image, operation func(done func(error))) <-chan error {
	t.Helper()
	result := make(chan error, 1)
	if err := im.v.opts.Lanes[0].Post(func() { operation(func(err error) { result <- err }) }); err != nil {
		t.Fatal(err)
	}
	return result
}

func poolBuffer(t *testing.T, im *Image) []byte {
	pool := im.v.opts.Engine.Pool()
	buf := pool.Get(4096)
	t.Cleanup(func() { pool.Put(buf) })
	return buf
}

// No operation ends during an array outage. Afterwards an initiator's write is returned, not executed.
func TestArrayOutageHoldsIO(t *testing.T) {
	im, c := openGrantedWith(t, plainLane, Options{Redirected: 2 * time.Second})
	im.v.SetOutage(ArrayOutage)
	if s := im.v.Status(); s.State != Paused || s.Reason != ArrayPause {
		t.Errorf("%s (%v)", s.State, s.Reason)
	}
	a, b := poolBuffer(t, im), poolBuffer(t, im)
	hostWrite := start(t, im, func(done func(error)) { Unit{im}.Write(0, a, 0, false, done) })
	hostRead := start(t, im, func(done func(error)) { Unit{im}.Read(0, b, 0, done) })
	programWrite := start(t, im, func(done func(error)) { im.Write(0, a, 4096, false, done) })
	time.Sleep(MaxWriteWait + 500*time.Millisecond)
	if n := len(hostWrite) + len(hostRead) + len(programWrite) + int(c.written.Load()); n > 0 {
		t.Fatalf("%d operations did not wait", n)
	}
	im.v.SetOutage(NoOutage)
	if err := <-hostWrite; !errors.Is(err, ErrLate) {
		t.Errorf("the host's write: %v", err)
	}
	if err := errors.Join(<-hostRead, <-programWrite); err != nil || c.written.Load() != 1 {
		t.Errorf("%d writes were executed: %v", c.written.Load(), err)
	}
}

func TestHeldIOEndsWithAnAbortOrTheLimit(t *testing.T) {
	im, c := openGrantedWith(t, plainLane, Options{Redirected: 200 * time.Millisecond})
	im.v.SetOutage(ArrayOutage)
	buf, aborted := poolBuffer(t, im), new(atomic.Bool)
	hostWrite := start(t, im, func(done func(error)) { Unit{im}.For(0, aborted); Unit{im}.Write(0, buf, 0, false, done) })
	programWrite := start(t, im, func(done func(error)) { im.Write(0, buf, 4096, false, done) })
	eventually.True(t, "both writes wait", func() bool { return im.v.Status().Stranded == 2 })
	<-start(t, im, func(done func(error)) { aborted.Store(true); Unit{im}.Cancel(0); done(nil) })
	if err := <-hostWrite; !errors.Is(err, ErrLate) {
		t.Errorf("the aborted write: %v", err)
	}
	time.Sleep(im.v.opts.Redirected)
	im.v.SetOutage(ArrayLost)
	if err := <-programWrite; !errors.Is(err, ErrWaited) || c.written.Load() != 0 {
		t.Errorf("%d writes were executed: %v", c.written.Load(), err)
	}
}

// Each BUSY uses up one of an initiator's few retries, so none is sent while the coordinator has no disk.
func TestLateChangeWaitsForTheCoordinatorsDisk(t *testing.T) {
	im, c := openGranted(t, plainLane)
	im.v.SetOutage(CoordinatorOutage)
	unmap := func(waited time.Duration) <-chan error {
		return start(t, im, func(done func(error)) {
			Unit{im}.continueWait(0, waitLimit{since: time.Now().Add(-waited)})
			Unit{im}.Unmap(0, 0, 4096, done)
		})
	}
	if err := <-unmap(-time.Hour); err != nil {
		t.Fatalf("a change that is in time: %v", err)
	}
	late := unmap(2 * MaxWriteWait)
	eventually.True(t, "the late change waits or ends", func() bool { return im.v.Status().Stranded+len(late) > 0 })
	if len(late) > 0 {
		t.Fatalf("it has ended: %v", <-late)
	}
	im.v.SetOutage(NoOutage)
	if err := <-late; !errors.Is(err, ErrLate) || c.unmapped.Load() != 1 {
		t.Errorf("%d changes were executed: %v", c.unmapped.Load(), err)
	}
}

// readFault is a lane whose reads fail with the stored error.
type readFault struct {
	*uring.Ring
	err atomic.Pointer[uring.OpError]
}

func (l *readFault) Submit(op *uring.Op) {
	err := l.err.Load()
	if err == nil || op.Code != uring.Read {
		l.Ring.Submit(op)
		return
	}
	_ = l.Post(func() { op.Err = err; op.Done(op) })
}

// Commands that wait for the disk hold buffers, so the probes must work with an empty pool.
func TestDiskStateIsProbedWithoutThePool(t *testing.T) {
	lane := &readFault{}
	im, _ := openGranted(t, func(r *uring.Ring) Lane { lane.Ring = r; return lane })
	pool := im.v.opts.Engine.Pool()
	eventually.True(t, "the first probe", func() bool { return im.v.Disk() == DiskWorking })
	for buf := pool.Get(probeSize); buf != nil; buf = pool.Get(probeSize) {
		defer pool.Put(buf)
	}
	for _, c := range []struct {
		err  *uring.OpError
		want DiskState
	}{
		{&uring.OpError{Errno: unix.ETIMEDOUT, Kind: uring.ErrDeadline}, DiskStalled},
		{&uring.OpError{Errno: unix.EIO, Kind: uring.ErrIO}, DiskFailing},
		{nil, DiskWorking},
	} {
		lane.err.Store(c.err)
		im.v.Reprobe()
		eventually.True(t, "the probe's result", func() bool { return im.v.Disk() == c.want })
	}
}

// heldRead is a lane that keeps one read of an image, as a kernel does that cannot cancel it.
type heldRead struct {
	*uring.Ring
	buf  atomic.Pointer[byte] // of the read to keep
	held chan *uring.Op
}

func (l *heldRead) Submit(op *uring.Op) {
	if op.Code == uring.Read && l.buf.CompareAndSwap(&op.Buf[0], nil) {
		l.held <- op
		return
	}
	l.Ring.Submit(op)
}

// A program's read that is in the kernel when the array stops must not fail at engine.deadline.
func TestProgramsReadOutlastsAnArrayOutage(t *testing.T) {
	lane := &heldRead{held: make(chan *uring.Op, 1)}
	im, _ := openGranted(t, func(r *uring.Ring) Lane { lane.Ring = r; return lane })
	buf := poolBuffer(t, im)
	lane.buf.Store(&buf[0])
	read := start(t, im, func(done func(error)) { im.Read(0, buf, 0, done) })
	op := <-lane.held
	im.v.SetOutage(ArrayOutage)
	<-start(t, im, func(done func(error)) {
		op.Held, op.Err = true, &uring.OpError{Errno: unix.ETIMEDOUT, Kind: uring.ErrDeadline}
		op.Done(op)
		op.Released()
		done(nil)
	})
	im.v.SetOutage(NoOutage)
	if err := <-read; err != nil {
		t.Error(err)
	}
}

// A refusal would use up one of the initiator's few retries.
func TestChangeOverHeldIOWaitsInAnArrayOutage(t *testing.T) {
	lane := &heldRead{held: make(chan *uring.Op, 1)}
	im, c := openGranted(t, func(r *uring.Ring) Lane { lane.Ring = r; return lane })
	buf := poolBuffer(t, im)
	lane.buf.Store(&buf[0])
	read := start(t, im, func(done func(error)) { im.Read(0, buf, 0, done) })
	op := <-lane.held
	im.v.SetOutage(ArrayOutage)
	<-start(t, im, func(done func(error)) {
		op.Held, op.Err = true, &uring.OpError{Errno: unix.ETIMEDOUT, Kind: uring.ErrDeadline}
		op.Done(op)
		done(nil)
	})
	late := waitLimit{since: time.Now().Add(-2 * MaxWriteWait)}
	unmap := start(t, im, func(done func(error)) { Unit{im}.continueWait(0, late); Unit{im}.Unmap(0, 0, 4096, done) })
	compare := start(t, im, func(done func(error)) {
		Unit{im}.continueWait(0, late)
		Unit{im}.CompareAndWrite(0, buf[:512], buf[:512], 0, false, func(_ int, err error) { done(err) })
	})
	eventually.True(t, "both wait or end", func() bool { return im.v.Status().Stranded+len(unmap)+len(compare) == 2 })
	if n := len(unmap) + len(compare); n > 0 {
		t.Errorf("%d changes did not wait", n)
	}
	<-start(t, im, func(done func(error)) { op.Released(); done(nil) })
	im.v.SetOutage(NoOutage)
	if a, b := <-unmap, <-compare; !errors.Is(a, ErrLate) || !errors.Is(b, ErrLate) {
		t.Errorf("after the outage: %v; %v", a, b)
	}
	if err := <-read; err != nil || c.unmapped.Load()+c.written.Load() != 0 {
		t.Errorf("%d late changes were executed: %v", c.unmapped.Load()+c.written.Load(), err)
	}
}
