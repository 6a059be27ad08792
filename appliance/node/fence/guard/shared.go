package guard

import (
	"fmt"
	"os"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// sharedPage is the memory that daemon and guard share. It holds the deadline, in nanoseconds of
// Now, the daemon's first and latest incarnation, and the deadline that has a grace period. 0 means none.
type sharedPage struct{ page []byte }

// Offsets in the page, in words of 8 bytes.
const (
	atDeadline = iota
	atFirst
	atLatest
	atGrace
)

func newSharedPage() (*os.File, *sharedPage, error) {
	fd, err := unix.MemfdCreate("lunar-deadline", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, nil, fmt.Errorf("shared deadline: %w", err)
	}
	f := os.NewFile(uintptr(fd), "deadline")
	w, err := func() (*sharedPage, error) {
		if err := f.Truncate(int64(os.Getpagesize())); err != nil {
			return nil, err
		}
		// Sealed, so that neither side can make the other's access fail.
		const seals = unix.F_SEAL_SHRINK | unix.F_SEAL_GROW | unix.F_SEAL_SEAL
		if _, err := unix.FcntlInt(f.Fd(), unix.F_ADD_SEALS, seals); err != nil {
			return nil, err
		}
		return mapSharedPage(f)
	}()
	if err != nil {
		_ = f.Close()
		return nil, nil, fmt.Errorf("shared deadline: %w", err)
	}
	return f, w, nil
}

func mapSharedPage(f *os.File) (*sharedPage, error) {
	page, err := unix.Mmap(int(f.Fd()), 0, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map the shared deadline: %w", err)
	}
	return &sharedPage{page}, nil
}

func (w *sharedPage) deadlineField() *int64 { return (*int64)(unsafe.Pointer(&w.page[8*atDeadline])) }
func (w *sharedPage) field(at int) *uint64  { return (*uint64)(unsafe.Pointer(&w.page[8*at])) }
func (w *sharedPage) deadline() time.Duration {
	return time.Duration(atomic.LoadInt64(w.deadlineField()))
}
func (w *sharedPage) close() error { return unix.Munmap(w.page) }

// setIncarnation records a new, higher incarnation of the daemon.
func (w *sharedPage) setIncarnation(incarnation uint64) {
	atomic.CompareAndSwapUint64(w.field(atFirst), 0, incarnation)
	atomic.StoreUint64(w.field(atLatest), incarnation)
}

// incarnations returns the range of the daemon's incarnations.
func (w *sharedPage) incarnations() (first, latest uint64) {
	return atomic.LoadUint64(w.field(atFirst)), atomic.LoadUint64(w.field(atLatest))
}

// disarm clears the deadline if it still equals seen.
func (w *sharedPage) disarm(seen time.Duration) bool {
	return atomic.CompareAndSwapInt64(w.deadlineField(), int64(seen), 0)
}

// graceState returns the deadline and whether it has a grace period. The loads are in the opposite order of renew's
// stores, so an old deadline is never seen without its grace period.
func (w *sharedPage) graceState() (deadline time.Duration, inGrace bool) {
	grace := time.Duration(atomic.LoadUint64(w.field(atGrace)))
	deadline = w.deadline()
	return deadline, deadline != 0 && deadline == grace
}

// beginGrace gives the current deadline a grace period, and reports whether it had none.
func (w *sharedPage) beginGrace() bool {
	deadline := uint64(w.deadline())
	return deadline != 0 && atomic.SwapUint64(w.field(atGrace), deadline) != deadline
}

// renew extends the deadline, never moving it back, and returns the previous one. It ends a grace period.
func (w *sharedPage) renew(to time.Duration) (was time.Duration) {
	for {
		was = w.deadline()
		if to <= was || atomic.CompareAndSwapInt64(w.deadlineField(), int64(was), int64(to)) {
			atomic.StoreUint64(w.field(atGrace), 0)
			return was
		}
	}
}
