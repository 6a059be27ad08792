package volume

import (
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring"
	"lunar/internal/eventually"
)

// pausedReads is a lane that reports reads as held while it is paused.
type pausedReads struct {
	*uring.Ring
	paused atomic.Bool
	held   chan *uring.Op
}

func (l *pausedReads) Submit(op *uring.Op) {
	if !l.paused.Load() || op.Code != uring.Read {
		l.Ring.Submit(op)
		return
	}
	_ = l.Post(func() {
		op.Held, op.Err = true, &uring.OpError{Errno: unix.ETIMEDOUT, Kind: uring.ErrDeadline}
		op.Done(op)
		trySend(l.held, op)
	})
}

func TestHeldProbesAreBounded(t *testing.T) {
	lane := &pausedReads{held: make(chan *uring.Op, 100)}
	im, _ := openGranted(t, func(r *uring.Ring) Lane { lane.Ring = r; return lane })
	lane.paused.Store(true)
	eventually.True(t, "held probes", func() bool { im.v.Reprobe(); return len(lane.held) >= maxHeldProbes })
	for range 10 {
		im.v.Reprobe()
		time.Sleep(10 * time.Millisecond)
	}
	if n := len(lane.held); n != maxHeldProbes || im.v.Disk() != DiskStalled {
		t.Fatalf("%d probes are held, and the disk's state is %d", n, im.v.Disk())
	}
	lane.paused.Store(false)
	<-start(t, im, func(done func(error)) { (<-lane.held).Released(); done(nil) })
	eventually.True(t, "a probe passes the one that is still held", func() bool { return im.v.Disk() == DiskWorking })
}

// The reads of a pipe stand for those of a paused LUN. They fill the lane's slots and its queue.
func TestProbePassesTheIOOfAnotherDisk(t *testing.T) {
	im, _ := openGranted(t, plainLane)
	engine := im.v.opts.Engine
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pipe[0])
	other, err := engine.Register(pipe[0])
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	defer unix.Close(pipe[1]) // ends the reads
	eventually.True(t, "the first probe", func() bool { return im.v.Disk() == DiskWorking })
	<-start(t, im, func(done func(error)) {
		for range 5000 {
			engine.Ring(0).Submit(&uring.Op{Code: uring.Read, File: other, Buf: make([]byte, 1), Deadline: time.Hour})
		}
		done(nil)
	})
	im.v.Reprobe()
	eventually.True(t, "the probe's result", func() bool { return im.v.Disk() != DiskUnprobed })
	if state := im.v.Disk(); state != DiskWorking {
		t.Errorf("the disk's state is %d", state)
	}
}
