package clusterfs

import (
	"context"
	"errors"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

// fakeLocks holds an image's locks. It does not split or merge ranges.
type fakeLocks struct {
	locks sync.Mutex // guards what follows
	held  []volume.LockRequest
	waits int
}

func (l *fakeLocks) findConflict(r *volume.LockRequest) int {
	return slices.IndexFunc(l.held, func(o volume.LockRequest) bool {
		return o.Flock == r.Flock && o.Owner != r.Owner && (o.Exclusive || r.Exclusive) && o.First <= r.Last && r.First <= o.Last
	})
}

func (l *fakeLocks) Lock(ctx context.Context, r volume.LockRequest) error {
	l.locks.Lock()
	defer l.locks.Unlock()
	l.waits++
	defer func() { l.waits-- }()
	for l.findConflict(&r) >= 0 {
		if !r.Wait {
			return volume.ErrLocked
		}
		l.locks.Unlock()
		select {
		case <-time.After(time.Millisecond):
		case <-ctx.Done():
		}
		l.locks.Lock()
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	l.held = append(l.held, r)
	return nil
}

func (l *fakeLocks) Unlock(_ context.Context, r volume.LockRequest) error {
	l.locks.Lock()
	defer l.locks.Unlock()
	l.held = slices.DeleteFunc(l.held, func(o volume.LockRequest) bool {
		return o.Flock == r.Flock && o.Owner == r.Owner && r.First <= o.First && o.Last <= r.Last
	})
	return nil
}

func (l *fakeLocks) TestLock(_ context.Context, r volume.LockRequest) (free bool, at volume.LockRequest, err error) {
	l.locks.Lock()
	defer l.locks.Unlock()
	if i := l.findConflict(&r); i >= 0 {
		return false, l.held[i], nil
	}
	return true, at, nil
}

func (l *fakeLocks) lose() {
	l.locks.Lock()
	defer l.locks.Unlock()
	l.held[0].Lost()
}

func (b *testMount) locksOf(p volumePath) *fakeLocks {
	b.tree.mu.Lock()
	defer b.tree.mu.Unlock()
	return &b.tree.images[p].fakeLocks
}

// waitCount waits until want locks are held. The kernel reports a close(2) asynchronously.
func (l *fakeLocks) waitCount(t *testing.T, want int) {
	t.Helper()
	got := func() int {
		l.locks.Lock()
		defer l.locks.Unlock()
		return len(l.held)
	}
	for until := time.Now().Add(eventually.Limit); got() != want && time.Now().Before(until); {
		time.Sleep(time.Millisecond)
	}
	if n := got(); n != want {
		t.Errorf("%d locks are held, want %d", n, want)
	}
}

func lockBytes(command, fd int, kind int16, first, n int64) error {
	return unix.FcntlFlock(uintptr(fd), command, &unix.Flock_t{Type: kind, Start: first, Len: n})
}

func TestLocks(t *testing.T) { withBothServers(t, testLocks) }

func testLocks(t *testing.T, b *testMount) {
	b.createImage("Volume1/a", make([]byte, 4096))
	f := b.locksOf(volumePath{"v1", "a"})
	one, two := b.open("Volume1/a", unix.O_RDWR), b.open("Volume1/a", unix.O_RDWR)
	b.must(lockBytes(unix.F_OFD_SETLK, one, unix.F_WRLCK, 10, 5))
	b.wantErrno(syscall.EAGAIN, lockBytes(unix.F_OFD_SETLK, two, unix.F_RDLCK, 14, 1))
	test := unix.Flock_t{Type: unix.F_RDLCK}
	b.must(unix.FcntlFlock(uintptr(two), unix.F_OFD_GETLK, &test))
	if test.Type != unix.F_WRLCK || test.Start != 10 || test.Len != 5 {
		t.Errorf("in the way is %+v", test)
	}
	b.must(unix.Flock(one, unix.LOCK_EX|unix.LOCK_NB))
	b.wantErrno(syscall.EAGAIN, unix.Flock(two, unix.LOCK_SH|unix.LOCK_NB))
	b.must(lockBytes(unix.F_SETLK, two, unix.F_WRLCK, 100, 1))
	f.waitCount(t, 3)
	copied, err := unix.Dup(one)
	b.must(err)
	b.closeFD(one) // releases the process's fcntl locks; the open file remains
	f.waitCount(t, 2)
	b.must(lockBytes(unix.F_SETLK, two, unix.F_WRLCK, 100, 1))
	b.closeFD(copied)
	f.waitCount(t, 0)
	b.must(lockBytes(unix.F_SETLK, two, unix.F_WRLCK, 100, 1))
	f.waitCount(t, 1)
	b.closeFD(two)
	f.waitCount(t, 0)
}

// Losing a lock fails the I/O of the open file that held it, and of no other.
func TestLostLock(t *testing.T) { withBothServers(t, testLostLock) }

func testLostLock(t *testing.T, b *testMount) {
	b.createImage("Volume1/a", make([]byte, 4096))
	f := b.locksOf(volumePath{"v1", "a"})
	one, two := b.open("Volume1/a", unix.O_RDWR), b.open("Volume1/a", unix.O_RDWR)
	defer b.closeFD(two)
	b.must(lockBytes(unix.F_OFD_SETLK, one, unix.F_WRLCK, 0, 0))
	p := make([]byte, 512)
	if _, err := unix.Pwrite(one, p, 0); err != nil {
		t.Error(err)
	}
	f.lose()
	_, err := unix.Pwrite(one, p, 0)
	b.wantErrno(syscall.EIO, err)
	_, err = unix.Pread(one, p, 0)
	b.wantErrno(syscall.EIO, err)
	b.wantErrno(syscall.EIO, lockBytes(unix.F_OFD_SETLK, one, unix.F_WRLCK, 0, 0))
	b.wantErrno(syscall.EIO, unix.Ftruncate(one, 8192))
	if _, err := unix.Pwrite(two, p, 0); err != nil {
		t.Error(err)
	}
	b.closeFD(one)
	f.waitCount(t, 0)
}

// A lock is lost after an I/O has begun and before it reaches the lane.
func TestLostOnTheWay(t *testing.T) {
	b := newTestMount(t, false)
	b.createImage("Volume1/a", pattern(4096, 1))
	f, err := b.ns.images.acquire(t.Context(), volumePath{"v1", "a"})
	b.must(err)
	for name, io := range map[string]func(im Image) error{
		"write": func(im Image) error { return b.ns.bridge.write(im, make([]byte, 512), 0) },
		"bytes": func(im Image) error { return b.ns.bridge.writeBytes(im, make([]byte, 5), 0) },
		"hole":  func(im Image) error { return b.ns.bridge.discard(im, 0, 1000) },
	} {
		h := &fileHandle{ns: b.ns, file: f}
		h.usesLocks.Store(true)
		err := h.withImage(func(im Image) error {
			h.lockLost.Store(true)
			return io(im)
		})
		if !errors.Is(err, errLockLost) {
			t.Errorf("%s: %v", name, err)
		}
	}
	b.must(b.ns.images.release(t.Context(), f))
}

// More programs wait for locks than requests may be in flight. Other requests proceed, and
// unmounting ends the waits.
func TestManyWaitForLocks(t *testing.T) {
	b := newTestMount(t, true)
	b.createImage("Volume1/a", make([]byte, 4096))
	f := b.locksOf(volumePath{"v1", "a"})
	holder := b.open("Volume1/a", unix.O_RDWR)
	defer func() { _ = unix.Close(holder) }()
	b.must(unix.Flock(holder, unix.LOCK_EX))
	const many = MaxRequestBytes/MaxIO + 20
	var all sync.WaitGroup
	for range many {
		fd := b.open("Volume1/a", unix.O_RDWR)
		all.Go(func() {
			defer func() { _ = unix.Close(fd) }()
			if err := unix.Flock(fd, unix.LOCK_EX); err == nil {
				t.Error("two have the lock")
			}
		})
	}
	waiting := func() int {
		f.locks.Lock()
		defer f.locks.Unlock()
		return f.waits
	}
	for waiting() < many {
		time.Sleep(time.Millisecond)
	}
	b.size("Volume1/a")
	b.close()
	all.Wait()
	f.waitCount(t, 0)
}
