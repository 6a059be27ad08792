package clusterfs

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring"
	"lunar/datapath/uring/uringtest"
	"lunar/internal/eventually"
)

// ringMount is a mount on the rings and buffers of a real engine.
type ringMount struct {
	*testMount
	engine *uring.Engine
}

const ringMountLanes = 4

func newRingMount(t *testing.T) *ringMount {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("mounting needs root")
	}
	e := uringtest.Open(t, uring.Options{Rings: ringMountLanes, Spin: uring.NoSpin, PoolBytes: 256 << 20})
	b := &testMount{t: t, dir: filepath.Join(t.TempDir(), "cs"), tree: newFakeTree(), pool: &fakePool{}}
	b.post = func(lane int, fn func()) error { return e.Ring(lane).Post(fn) }
	var err error
	b.ns, err = Mount(Options{
		Mount: b.dir, Tree: b.tree, Lanes: e.Rings(), Post: b.post, Buffers: b.pool,
		LaneBuffers: func(lane int) Buffers { return e.Ring(lane).Buffers() },
		Watch: func(lane, fd int, ready func()) (func(func()), error) {
			w, err := e.Ring(lane).Watch(fd, ready)
			return w.Stop, err
		},
	})
	if errors.Is(err, ErrNoFUSE) {
		t.Skip(err)
	}
	b.must(err)
	t.Cleanup(func() {
		b.close()
		if n := e.Pool().InUse(); n != 0 {
			t.Errorf("%d buffers of the lanes are not back", n)
		}
	})
	return &ringMount{b, e}
}

// hold starts n reads of size bytes, and holds back their completions until the returned function is called. It waits
// until begun of them have reached the image, and returns how many each lane has.
func (b *ringMount) hold(n, size, begun int) (byLane []int, release func()) {
	b.t.Helper()
	want := pattern(size, 7)
	b.createImage("Volume1/x", want)
	fd := b.open("Volume1/x", unix.O_RDONLY)
	gate := &completionGate{post: b.post}
	var counts [ringMountLanes]atomic.Int32
	b.tree.mu.Lock()
	b.tree.images[volumePath{"v1", "x"}].later = func(lane int, fn func()) {
		counts[lane].Add(1)
		gate.add(lane, fn)
	}
	b.tree.mu.Unlock()
	var all sync.WaitGroup
	for range n {
		all.Go(func() {
			got, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
			if err == nil { // aligned, so that it is one request
				defer func() { _ = unix.Munmap(got) }()
				_, err = unix.Pread(fd, got, 0)
			}
			if err != nil || !bytes.Equal(got, want) {
				b.t.Errorf("a read has the wrong data: %v", err)
			}
		})
	}
	release = sync.OnceFunc(func() {
		gate.release()
		all.Wait()
		b.closeFD(fd)
	})
	b.t.Cleanup(release)
	eventually.True(b.t, "the reads have begun", func() bool { return gate.begun() >= begun })
	for lane := range counts {
		byLane = append(byLane, int(counts[lane].Load()))
	}
	return byLane, release
}

// The load spreads over as many lanes as it needs, and none of it takes a goroutine or the shared pool.
func TestLoadSpreadsOverLanes(t *testing.T) {
	for name, c := range map[string]struct {
		size int
		want []int
	}{
		"light": {4096, []int{0, 0, 0, 32}},
		"deep":  {4096, []int{16, 48, 48, 48}},
		"large": {MaxIO, []int{6, 6, 6, 6}},
	} {
		t.Run(name, func(t *testing.T) {
			b, n := newRingMount(t), 0
			for _, reads := range c.want {
				n += reads
			}
			got, _ := b.hold(n, c.size, n)
			if !slices.Equal(got, c.want) {
				t.Errorf("the lanes have %v reads, want %v", got, c.want)
			}
			if shared, cached := b.pool.inUse(), b.engine.Pool().InUse(); shared != 0 || cached != n {
				t.Errorf("%d buffers are from the shared pool, and %d from the lanes", shared, cached)
			}
		})
	}
}

// Stalled reads take as many goroutines and buffers on four lanes as on one, except that each further lane may admit
// one more request.
func TestStalledReadsLeaveThePool(t *testing.T) {
	const ofGoroutines = MaxRequestBytes / MaxIO
	b := newRingMount(t)
	b.hold(ringMountLanes*MaxInFlight, MaxIO, 2*MaxInFlight)
	eventually.True(t, "the goroutines have their buffers", func() bool { return b.pool.inUse() >= ofGoroutines })
	time.Sleep(100 * time.Millisecond) // for further reads to take buffers, if they could
	shared, cached := b.pool.inUse(), b.engine.Pool().InUse()
	if shared >= ofGoroutines+ringMountLanes || cached != MaxInFlight {
		t.Errorf("goroutines have %d buffers, and the lanes %d", shared, cached)
	}
}

// readAsynchronously submits n reads of the first MaxIO bytes of fd through Linux AIO, and waits for their end.
func readAsynchronously(fd, n int) error {
	buf, err := unix.Mmap(-1, 0, MaxIO, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Munmap(buf) }()
	var id uintptr
	if _, _, e := unix.Syscall(unix.SYS_IO_SETUP, uintptr(n), uintptr(unsafe.Pointer(&id)), 0); e != 0 {
		return e
	}
	defer func() { _, _, _ = unix.Syscall(unix.SYS_IO_DESTROY, id, 0, 0) }() // waits for the reads
	// This is a struct iocb, whose opcode 0 is a read.
	read := &struct {
		_           [20]byte
		fd          uint32
		buf, length uint64
		_           [24]byte
	}{fd: uint32(fd), buf: uint64(uintptr(unsafe.Pointer(&buf[0]))), length: MaxIO}
	for range n {
		if _, _, e := unix.Syscall(unix.SYS_IO_SUBMIT, id, 1, uintptr(unsafe.Pointer(&read))); e != 0 {
			return e
		}
	}
	return nil
}

// Asynchronous reads of a stalled volume wait in the kernel, so another volume's blocking calls continue.
func TestStalledVolumeStopsNoOther(t *testing.T) {
	b := newRingMount(t)
	b.createImage("Volume1/x", make([]byte, MaxIO))
	b.createImage("Volume2/y", pattern(512, 1))
	x, y := b.open("Volume1/x", unix.O_RDONLY|unix.O_DIRECT), b.open("Volume2/y", unix.O_RDWR)
	defer b.closeFD(x)
	defer b.closeFD(y)
	gate := b.delayIO(volumePath{"v1", "x"})
	var calls sync.WaitGroup
	defer calls.Wait()
	defer gate.release()
	calls.Go(func() {
		if err := readAsynchronously(x, ringMountLanes*maxBackground); err != nil {
			t.Errorf("asynchronous reads: %v", err)
		}
	})
	eventually.True(t, "the reads have begun", func() bool { return gate.begun() >= maxBackground })
	time.Sleep(100 * time.Millisecond) // for further reads to begin, if they could
	if n := gate.begun(); n != maxBackground {
		t.Errorf("%d reads have begun", n)
	}
	var ended atomic.Bool
	calls.Go(func() {
		defer ended.Store(true)
		got := make([]byte, 512)
		if _, err := unix.Pread(y, got, 0); err != nil || !bytes.Equal(got, pattern(512, 1)) {
			t.Errorf("the read has the wrong data: %v", err)
		}
		if err := unix.Fsync(y); err != nil {
			t.Errorf("fsync: %v", err)
		}
	})
	eventually.True(t, "the other volume's calls have ended", ended.Load)
	if names := b.names("Volume2"); !slices.Contains(names, "y") {
		t.Errorf("the other volume has %v", names)
	}
}

// A forced unmount ends all calls at once, but Close waits for the I/O of every lane.
func TestCloseWaitsForAllLanes(t *testing.T) {
	b := newRingMount(t)
	b.createImage("Volume1/x", make([]byte, MaxIO))
	fd := b.open("Volume1/x", unix.O_RDONLY)
	defer func() { _ = unix.Close(fd) }()
	gates := make([]completionGate, ringMountLanes)
	for lane := range gates {
		gates[lane].post = b.post
	}
	b.tree.mu.Lock()
	b.tree.images[volumePath{"v1", "x"}].later = func(lane int, fn func()) { gates[lane].add(lane, fn) }
	b.tree.mu.Unlock()
	var reads sync.WaitGroup
	for range 3 * ringMountLanes {
		reads.Go(func() { _, _ = unix.Pread(fd, make([]byte, MaxIO), 0) })
	}
	eventually.True(t, "the last lane has a read", func() bool { return gates[0].begun() > 0 })
	ended := make(chan error, 1)
	go func() { ended <- b.ns.Close(t.Context()) }()
	reads.Wait()
	for lane := ringMountLanes - 1; lane >= 0; lane-- {
		select {
		case <-b.ns.served:
			t.Errorf("the server has ended below the I/O of lane %d", lane)
		case <-time.After(20 * time.Millisecond):
		}
		gates[lane].release()
	}
	b.must(<-ended)
}
