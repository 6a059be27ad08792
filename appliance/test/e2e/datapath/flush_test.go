package datapath

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

// flushGate is a coordinator whose flushes wait, or fail, before they begin.
type flushGate struct {
	*coordinator.Coordinator
	arrived chan struct{}
	pass    chan error
}

func (g *flushGate) Flush(ctx context.Context, call protocol.Call) error {
	g.arrived <- struct{}{}
	if err := <-g.pass; err != nil {
		return err
	}
	return g.Coordinator.Flush(ctx, call)
}

func gated(gate **flushGate) nodeOption {
	return func(n *node) {
		n.wrapCoordinator = func(n *node) protocol.Coordinator {
			*gate = &flushGate{n.coord, make(chan struct{}, 8), make(chan error, 8)}
			return *gate
		}
	}
}

func inBackground(fn func() error) chan error {
	ended := make(chan error, 1)
	go func() { ended <- fn() }()
	return ended
}

// TestFlushWaitsForTheOneUnderWay sends a flush while another is making an unmap durable. It must
// not be acknowledged before the unmap is durable (Durable).
func TestFlushWaitsForTheOneUnderWay(t *testing.T) {
	forEachFileSystem(t, func(t *testing.T, fs filesystem.Type) {
		loop := scratchDevice(t, fs, 320*mib)
		var gate *flushGate
		n := start(t, loop.Path, 1, gated(&gate))
		im := n.create("a", 16*mib)
		write(t, im, pattern(4*mib, 1), 0)
		if err := im.Sync(); err != nil {
			t.Fatal(err)
		}
		if err := im.Discard(mib, mib); err != nil {
			t.Fatal(err)
		}
		first := inBackground(im.Sync)
		<-gate.arrived
		second := inBackground(im.Sync)
		acknowledged := false
		select {
		case err := <-second:
			acknowledged = err == nil
		case <-time.After(200 * time.Millisecond):
		}
		if err := n.coord.Shutdown(); err != nil {
			t.Fatal(err)
		}
		gate.pass <- nil
		gate.pass <- nil
		<-first
		if !acknowledged {
			<-second
		}
		gate.pass <- nil
		n.stopAfterPowerFailure(im)
		again := start(t, loop.Path, 2)
		if got := read(t, again.open("a"), mib, mib); acknowledged && !bytes.Equal(got, make([]byte, mib)) {
			t.Fatal("Durable: a flush was acknowledged, the unmap before it came back")
		}
	})
}

// TestFailedFlushIsNotForgotten lets the coordinator's flush fail once after an unmap: the next one
// must try again. Writes need none of its flushes, since they change nothing that is not durable.
func TestFailedFlushIsNotForgotten(t *testing.T) {
	var gate *flushGate
	n := start(t, scratchDevice(t, filesystem.XFS, 320*mib).Path, 1, gated(&gate))
	im := n.create("a", 16*mib)
	write(t, im, pattern(4096, 1), 0)
	if err := im.Sync(); err != nil || len(gate.arrived) != 0 {
		t.Fatalf("a flush after a write: %v, %d flushes reached the coordinator", err, len(gate.arrived))
	}
	if err := im.Discard(0, 4096); err != nil {
		t.Fatal(err)
	}
	gate.pass <- unix.EIO
	if err := im.Sync(); !errors.Is(err, unix.EIO) {
		t.Fatal(err)
	}
	gate.pass <- nil
	if err := im.Sync(); err != nil || len(gate.arrived) != 2 {
		t.Fatalf("%v, %d flushes reached the coordinator", err, len(gate.arrived))
	}
	if err := im.Sync(); err != nil || len(gate.arrived) != 2 {
		t.Fatalf("a flush with nothing changed before it: %v, %d", err, len(gate.arrived))
	}
}

// gatedFailureLane holds operations of one kind and fails each when it is released.
type gatedFailureLane struct {
	*uring.Ring
	code uring.Code
	on   *atomic.Bool
	held chan func()
}

func (l gatedFailureLane) Submit(op *uring.Op) {
	if op.Code != l.code || !l.on.Load() {
		l.Ring.Submit(op)
		return
	}
	l.held <- func() {
		_ = l.Post(func() {
			op.Err = &uring.OpError{Code: op.Code, Errno: unix.EIO, Kind: uring.ErrIO}
			op.Done(op)
		})
	}
}

// TestCloseWaitsForAFlush closes an image while its lane executes a flush that then fails, and so
// goes to the coordinator.
func TestCloseWaitsForAFlush(t *testing.T) {
	var on atomic.Bool
	held := make(chan func(), 1)
	n := start(t, scratchDevice(t, filesystem.XFS, 320*mib).Path, 1,
		wrapLanes(func(_ int, r *uring.Ring) volume.Lane { return gatedFailureLane{r, uring.Flush, &on, held} }))
	im := n.create("a", 16*mib)
	on.Store(true)
	flushed := inBackground(im.Sync)
	fail := <-held
	closed := inBackground(func() error { return im.Close(ctx) })
	select {
	case <-closed:
		t.Fatal("closed with a flush under way")
	case <-time.After(100 * time.Millisecond):
	}
	fail()
	if err := errors.Join(<-flushed, <-closed); err != nil {
		t.Fatal(err)
	}
}

// TestDeviceThatIsNotReleased stalls a direct write while the node prepares to mount the volume.
// The volume must keep working as it did, since another node may become its coordinator.
func TestDeviceThatIsNotReleased(t *testing.T) {
	var on atomic.Bool
	held := make(chan func(), 1)
	n := start(t, scratchDevice(t, filesystem.XFS, 320*mib).Path, 1,
		wrapLanes(func(_ int, r *uring.Ring) volume.Lane { return gatedFailureLane{r, uring.Write, &on, held} }))
	im := n.create("a", 16*mib)
	write(t, im, pattern(4096, 1), 0)
	on.Store(true)
	written := inBackground(func() error { _, err := im.WriteAt(pattern(4096, 2), 0); return err })
	fail := <-held
	on.Store(false)
	limit, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
	defer cancel()
	if err := n.vol.ReleaseDevice(limit); !errors.Is(err, volume.ErrWaited) {
		t.Fatal(err)
	}
	fail()
	eventually.True(t, "Direct", func() bool { return n.vol.Status().State == volume.Direct })
	if err := <-written; err != nil || !bytes.Equal(read(t, im, 0, 4096), pattern(4096, 2)) {
		t.Fatal("wrong content", err)
	}
}
