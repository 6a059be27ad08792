package uring_test

import (
	"context"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring"
	"lunar/datapath/uring/uringtest"
	"lunar/internal/eventually"
)

// limitedPipe is a pipe with a queue limit, from which several rings read single bytes.
type limitedPipe struct {
	t       *testing.T
	e       *uring.Engine
	file    *uring.File
	writeFD int // the pipe's writing end
	done    chan *uring.Op
	ops     int // not yet drained
}

func newLimitedPipe(t *testing.T, e *uring.Engine, limit int) *limitedPipe {
	t.Helper()
	var p [2]int
	if err := unix.Pipe2(p[:], unix.O_CLOEXEC); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = unix.Close(p[0]), unix.Close(p[1]) })
	c := &limitedPipe{t: t, e: e, file: register(t, e, p[0]), writeFD: p[1], done: make(chan *uring.Op, 64)}
	uring.Limit(c.file, limit)
	return c
}

// read starts n reads on a ring and checks how many operations the kernel has then.
func (c *limitedPipe) read(ring, n, running int) (ops []*uring.Op) {
	c.t.Helper()
	started := make(chan struct{})
	err := c.e.Ring(ring).Post(func() {
		defer close(started)
		for range n {
			op := &uring.Op{Code: uring.Read, File: c.file, Buf: make([]byte, 1), Done: func(op *uring.Op) { c.done <- op }}
			ops = append(ops, op)
			c.e.Ring(ring).Submit(op)
		}
	})
	if err != nil {
		c.t.Fatal(err)
	}
	wait(c.t, started)
	c.ops += n
	c.expect(running)
	return ops
}

func (c *limitedPipe) expect(running int) {
	c.t.Helper()
	if n := uring.Running(c.file); n != running {
		c.t.Errorf("%d operations in the kernel, want %d", n, running)
	}
}

// drain writes a byte for every read.
func (c *limitedPipe) drain() {
	c.t.Helper()
	for ; c.ops > 0; c.ops-- {
		if _, err := unix.Write(c.writeFD, []byte{1}); err != nil {
			c.t.Fatal(err)
		}
		if op := wait(c.t, c.done); op.Err != nil || op.N != 1 {
			c.t.Errorf("%d bytes, %v", op.N, op.Err)
		}
	}
	c.expect(0)
}

// TestDeviceQueue fills a device's queue from one ring. Another ring still gets its share, and all
// waiting operations complete.
func TestDeviceQueue(t *testing.T) {
	c := newLimitedPipe(t, uringtest.Open(t, uring.Options{Rings: 2}), 4)
	c.read(0, 10, 4)
	c.read(1, 5, 6)
	c.drain()
	c.read(1, 5, 4)
	c.drain()
}

// TestSteadyLoadLeavesSharedCounterAlone has rings below and above their share of 4. Once each has reached its depth,
// neither a start nor a completion changes the device's counter.
func TestSteadyLoadLeavesSharedCounterAlone(t *testing.T) {
	c := newLimitedPipe(t, uringtest.Open(t, uring.Options{Rings: 4}), 16)
	const free = 16 - 1 - 9 - 3
	for round := range 4 {
		check := func() {
			t.Helper()
			if n := uring.FreeRoom(c.file); round > 0 && n != free {
				t.Fatalf("the counter has changed from %d to %d", free, n)
			}
		}
		for ring, depth := range []int{1, 9, 3} {
			for range depth {
				c.read(ring, 1, c.ops+1)
				check()
			}
		}
		c.drain()
		check()
	}
}

// TestIdleRingsWithholdNoRoom gives each ring the whole queue, although the other rings have kept their room.
func TestIdleRingsWithholdNoRoom(t *testing.T) {
	c := newLimitedPipe(t, uringtest.Open(t, uring.Options{Rings: 4}), 8)
	for busy := range 4 {
		for ring := range 4 {
			c.read(ring, 2, 2*ring+2)
		}
		c.drain()
		c.read(busy, 12, 8)
		c.drain()
	}
}

// TestBusyRingMakesRoom checks that the queue returns to its depth after a ring has taken its share of a full queue,
// and that a ring whose operations hang still gets the room that becomes spare.
func TestBusyRingMakesRoom(t *testing.T) {
	e := uringtest.Open(t, uring.Options{Rings: 2})
	c := newLimitedPipe(t, e, 4)
	first := c.read(0, 6, 4)
	c.read(1, 4, 6)
	cancel := func(ops []*uring.Op) {
		for _, op := range ops {
			onRing(t, e, func(r *uring.Ring) { r.Cancel(op) })
			wantError(t, wait(t, c.done).Err, uring.ErrCanceled, unix.ECANCELED)
			c.ops--
		}
		onRing(t, e, func(*uring.Ring) {}) // a step's posts run before it starts waiting operations
		onRing(t, e, func(*uring.Ring) {})
	}
	cancel(first[:2])
	c.expect(4)
	cancel(first[2:])
	eventually.True(t, "the second ring has the whole queue", func() bool { return uring.Running(c.file) == 4 })
	c.drain()
}

// TestDeviceQueueFull checks that a saturated device does not delay other files.
func TestDeviceQueueFull(t *testing.T) {
	e := uringtest.Open(t, uring.Options{})
	c := newLimitedPipe(t, e, 1)
	c.read(0, 3, 1)
	do(t, e, &uring.Op{Code: uring.Read, File: openFile(t, e, 4096), Buf: make([]byte, 4096)})
	c.drain()
}

// TestDeviceQueueBound checks that operations waiting for a device count against Options.Queue.
func TestDeviceQueueBound(t *testing.T) {
	c := newLimitedPipe(t, uringtest.Open(t, uring.Options{Queue: 2}), 1)
	c.read(0, 4, 1)
	wantError(t, wait(t, c.done).Err, uring.ErrQueueFull, unix.EAGAIN)
	c.ops--
	c.drain()
}

// TestDeviceQueueEnds covers each way in which an operation that waits for a device can end.
func TestDeviceQueueEnds(t *testing.T) {
	e := uringtest.Open(t, uring.Options{})
	c := newLimitedPipe(t, e, 1)
	ops := c.read(0, 3, 1)
	onRing(t, e, func(r *uring.Ring) { r.Cancel(ops[1]) })
	wantError(t, wait(t, c.done).Err, uring.ErrCanceled, unix.ECANCELED)
	late := &uring.Op{Code: uring.Read, File: c.file, Buf: make([]byte, 1), Deadline: 20 * time.Millisecond}
	wantError(t, wait(t, submit(t, e, e.Ring(0), late)).Err, uring.ErrDeadline, unix.ETIMEDOUT)
	c.ops--
	c.drain()
}

func TestDeviceQueueAtClose(t *testing.T) {
	e, err := uring.Open(uring.Options{})
	if err != nil {
		t.Fatal(err)
	}
	var p [2]int
	if err := unix.Pipe2(p[:], unix.O_CLOEXEC); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = unix.Close(p[0]), unix.Close(p[1]) }()
	f, err := e.Register(p[0])
	if err != nil {
		t.Fatal(err)
	}
	c := &limitedPipe{t: t, e: e, file: f, done: make(chan *uring.Op, 64)}
	uring.Limit(f, 1)
	c.read(0, 3, 1)
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if err := e.Close(ctx); err != nil {
		t.Error(err)
	}
	for range 3 {
		wantError(t, wait(t, c.done).Err, uring.ErrCanceled, unix.ECANCELED)
	}
	c.expect(0)
}

func TestQueueDepth(t *testing.T) {
	loop := openLoop(t)
	want, err := os.ReadFile("/sys/block/" + strings.TrimPrefix(loop.Name(), "/dev/") + "/queue/nr_requests")
	if err != nil {
		t.Fatal(err)
	}
	n, err := uring.QueueDepth(loop)
	if err != nil || n < 1 || strconv.Itoa(n) != strings.TrimSpace(string(want)) {
		t.Errorf("depth %d, %v, want %s", n, err, want)
	}
}

// TestFilesShareDeviceQueue keeps 100 files on one device busy. Together they stay within the
// device's queue depth, and every operation completes.
func TestFilesShareDeviceQueue(t *testing.T) {
	const files, each, depth = 100, 3, 8
	e := uringtest.Open(t, uring.Options{Rings: 2})
	all := make([]*uring.File, files)
	for i := range all {
		all[i] = openFile(t, e, 4096)
	}
	uring.Limit(all[0], depth)
	done := make(chan *uring.Op, 2*files*each)
	for ring, bound := range []int{depth, depth + depth/2} { // the second always gets its share
		running := make(chan int, 1)
		err := e.Ring(ring).Post(func() {
			for i := range files * each {
				e.Ring(ring).Submit(&uring.Op{Code: uring.Read, File: all[i%files],
					Buf: make([]byte, 512), Done: func(op *uring.Op) { done <- op }})
			}
			running <- uring.Running(all[files-1])
		})
		if err != nil {
			t.Fatal(err)
		}
		if n := wait(t, running); n < depth/2 || n > bound {
			t.Errorf("ring %d: %d operations in the kernel, want up to %d", ring, n, bound)
		}
	}
	for range 2 * files * each {
		if op := wait(t, done); op.Err != nil {
			t.Fatal(op.Err)
		}
	}
	if n := uring.Running(all[0]); n != 0 {
		t.Errorf("%d operations left", n)
	}
}

// TestDeviceQueuesEnd checks that a device's queue is removed with its last file.
func TestDeviceQueuesEnd(t *testing.T) {
	e := uringtest.Open(t, uring.Options{})
	check := func(want int) {
		t.Helper()
		if n := uring.DeviceQueues(e); n != want {
			t.Errorf("%d devices, want %d", n, want)
		}
	}
	loop := openLoop(t)
	var files []*uring.File
	for _, fd := range []uintptr{loop.Fd(), loop.Fd()} {
		f, err := e.Register(int(fd))
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
		check(1)
	}
	for i, f := range files {
		if err := f.Close(); err != nil {
			t.Error(err)
		}
		check(len(files) - 1 - i)
	}
}

// TestPartitionSharesDeviceQueue registers a disk and a partition of it.
func TestPartitionSharesDeviceQueue(t *testing.T) {
	e := uringtest.Open(t, uring.Options{})
	loop := openLoop(t)
	register(t, e, int(loop.Fd()))
	register(t, e, int(addPartition(t, loop).Fd()))
	if n := uring.DeviceQueues(e); n != 1 {
		t.Errorf("%d queues for a disk and its partition", n)
	}
}

// addPartition makes the first half of a loop device its partition 1.
func addPartition(t *testing.T, loop *os.File) *os.File {
	t.Helper()
	info, err := unix.IoctlLoopGetStatus64(int(loop.Fd()))
	if err != nil {
		t.Fatal(err)
	}
	info.Flags |= unix.LO_FLAGS_PARTSCAN
	if err := unix.IoctlLoopSetStatus64(int(loop.Fd()), info); err != nil {
		t.Fatal(err)
	}
	part := unix.BlkpgPartition{Length: 512 << 10, Pno: 1}
	change := func(op int32) syscall.Errno {
		arg := unix.BlkpgIoctlArg{Op: op, Datalen: int32(unsafe.Sizeof(part)), Data: (*byte)(unsafe.Pointer(&part))}
		_, _, e := unix.Syscall(unix.SYS_IOCTL, loop.Fd(), unix.BLKPG, uintptr(unsafe.Pointer(&arg)))
		return e
	}
	if e := change(unix.BLKPG_ADD_PARTITION); e != 0 {
		t.Skipf("this kernel has no partitions on loop devices: %v", e)
	}
	f, err := os.Open(loop.Name() + "p1")
	t.Cleanup(func() {
		_ = f.Close()
		if e := change(unix.BLKPG_DEL_PARTITION); e != 0 {
			t.Error("remove the partition:", e)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return f
}
