package clusterfs

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"lunar/datapath/volume"
)

// Locker is the part of an Image that provides cluster-wide locks.
type Locker interface {
	Lock(ctx context.Context, r volume.LockRequest) error
	Unlock(ctx context.Context, r volume.LockRequest) error
	TestLock(ctx context.Context, r volume.LockRequest) (free bool, at volume.LockRequest, err error)
}

// Limits of concurrent lock waits; one more gets ENOLCK. The limit for go-fuse's server is low
// because it stops reading while too many requests are in flight.
const (
	maxLockWaits       = 1024
	maxLockWaitsByFuse = 32
)

var errLockLost = fmt.Errorf("this open file has lost a lock: open it again: %w", volume.ErrLockLost)

// lockOwner identifies an owner of flock or fcntl locks by the kernel's number.
type lockOwner struct {
	flock  bool
	number uint64
}

// fileLocks records through which handles each owner has locked an image. A close(2) releases the
// process's fcntl(2) locks, and the release of a handle releases the handle's own.
type fileLocks struct {
	mu      sync.Mutex // guards what follows
	byOwner map[lockOwner]map[*fileHandle]struct{}
	locker  Locker // the last one used; it can unlock even after the image is closed
}

func (l *fileLocks) record(o lockOwner, h *fileHandle, by Locker) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.locker = by
	if l.byOwner == nil {
		l.byOwner = map[lockOwner]map[*fileHandle]struct{}{}
	}
	if l.byOwner[o] == nil {
		l.byOwner[o] = map[*fileHandle]struct{}{}
	}
	l.byOwner[o][h] = struct{}{}
}

// unlock releases all locks of the matching owners.
func (l *fileLocks) unlock(ctx context.Context, match func(lockOwner, map[*fileHandle]struct{}) bool) error {
	l.mu.Lock()
	var owners []lockOwner
	for o, handles := range l.byOwner {
		if match(o, handles) {
			owners = append(owners, o)
			delete(l.byOwner, o)
		}
	}
	locker := l.locker
	l.mu.Unlock()
	var errs []error
	for _, o := range owners {
		errs = append(errs, locker.Unlock(ctx, volume.LockRequest{Flock: o.flock, Owner: o.number, Last: 1<<63 - 1}))
	}
	return errors.Join(errs...)
}

// releaseProcess releases the fcntl locks of a process that has closed a descriptor of the file.
func (l *fileLocks) releaseProcess(ctx context.Context, process uint64) error {
	return l.unlock(ctx, func(o lockOwner, _ map[*fileHandle]struct{}) bool { return o == lockOwner{number: process} })
}

// releaseHandle releases the locks of a handle after its last close.
func (l *fileLocks) releaseHandle(ctx context.Context, h *fileHandle) error {
	return l.unlock(ctx, func(_ lockOwner, handles map[*fileHandle]struct{}) bool { _, ok := handles[h]; return ok })
}

// releaseAll releases every lock, at unmount.
func (l *fileLocks) releaseAll(ctx context.Context) error {
	return l.unlock(ctx, func(lockOwner, map[*fileHandle]struct{}) bool { return true })
}

// markLost fails further I/O on every handle through which the owner has locked.
func (l *fileLocks) markLost(o lockOwner) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for h := range l.byOwner[o] {
		h.lockLost.Store(true)
	}
}

// locker returns the image's Locker. Lock calls run outside withImage, because they may wait while
// the image is closed or reopened.
func (h *fileHandle) locker() (l Locker, err error) {
	err = h.withImage(func(im Image) error { l = im; return nil })
	return l, err
}

func (h *fileHandle) lockRequest(owner uint64, lk *fuse.FileLock, flags uint32) (lockOwner, volume.LockRequest) {
	o := lockOwner{flags&fuse.LK_FLOCK != 0, owner}
	last := int64(lk.End)
	if o.flock {
		last = appendByte - 1
	}
	return o, volume.LockRequest{
		Flock: o.flock, Owner: owner, PID: lk.Pid, First: int64(lk.Start), Last: last,
		Exclusive: lk.Typ == syscall.F_WRLCK, Lost: func() { h.file.locks.markLost(o) },
	}
}

// Setlk implements fs.FileSetlker.
func (h *fileHandle) Setlk(ctx context.Context, owner uint64, lk *fuse.FileLock, flags uint32) syscall.Errno {
	return h.lock(ctx, owner, lk, flags, false)
}

// Setlkw implements fs.FileSetlkwer.
func (h *fileHandle) Setlkw(ctx context.Context, owner uint64, lk *fuse.FileLock, flags uint32) syscall.Errno {
	select {
	case h.ns.waits <- struct{}{}:
		defer func() { <-h.ns.waits }()
	default:
		return syscall.ENOLCK
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(h.ns.waitCtx, cancel)() //nolint:contextcheck // the mount ends it too
	return h.lock(ctx, owner, lk, flags, true)
}

func (h *fileHandle) lock(ctx context.Context, owner uint64, lk *fuse.FileLock, flags uint32, wait bool) syscall.Errno {
	l, err := h.locker()
	if err != nil {
		return h.ns.loggedErrno("lock", h.file.volumePath, err)
	}
	o, r := h.lockRequest(owner, lk, flags)
	if r.Wait = wait; lk.Typ == syscall.F_UNLCK {
		return h.ns.loggedErrno("unlock", h.file.volumePath, l.Unlock(ctx, r))
	}
	h.file.locks.record(o, h, l)
	h.usesLocks.Store(true)
	if err = l.Lock(ctx, r); errors.Is(err, volume.ErrLocked) {
		return syscall.EAGAIN
	}
	return h.ns.loggedErrno("lock", h.file.volumePath, err)
}

// Getlk implements fs.FileGetlker.
func (h *fileHandle) Getlk(ctx context.Context, owner uint64, lk *fuse.FileLock, flags uint32, out *fuse.FileLock) syscall.Errno {
	*out = *lk
	out.Typ = syscall.F_UNLCK
	l, err := h.locker()
	if err != nil {
		return h.ns.loggedErrno("look for a lock", h.file.volumePath, err)
	}
	_, r := h.lockRequest(owner, lk, flags)
	free, at, err := l.TestLock(ctx, r)
	if err != nil || free {
		return h.ns.loggedErrno("look for a lock", h.file.volumePath, err)
	}
	*out = fuse.FileLock{Start: uint64(at.First), End: uint64(at.Last), Typ: syscall.F_RDLCK, Pid: at.PID}
	if at.Exclusive {
		out.Typ = syscall.F_WRLCK
	}
	return 0
}

// withImage calls fn with the open image. It fails if the handle has lost a lock.
func (h *fileHandle) withImage(fn func(Image) error) error {
	if !h.usesLocks.Load() {
		return h.file.withImage(fn)
	}
	if h.lockLost.Load() {
		return errLockLost
	}
	return h.file.withImage(func(im Image) error { return fn(lockCheckedImage{im, h}) })
}

// lockCheckedImage fails I/O once its handle has lost a lock. It checks on the lane, where no I/O
// can start between the loss and its consequences.
type lockCheckedImage struct {
	Image
	h *fileHandle
}

// ReadCached implements Image.
func (s lockCheckedImage) ReadCached(lane int, p []byte, off int64, retain bool, done func(error)) {
	if s.h.lockLost.Load() {
		done(errLockLost)
		return
	}
	s.Image.ReadCached(lane, p, off, retain, done)
}

// Write implements Image.
func (s lockCheckedImage) Write(lane int, p []byte, off int64, fua bool, done func(error)) {
	if s.h.lockLost.Load() {
		done(errLockLost)
		return
	}
	s.Image.Write(lane, p, off, fua, done)
}

// WriteBytes implements Image.
func (s lockCheckedImage) WriteBytes(lane int, p []byte, off int64, done func(error)) {
	if s.h.lockLost.Load() {
		done(errLockLost)
		return
	}
	s.Image.WriteBytes(lane, p, off, done)
}

// Unmap implements Image.
func (s lockCheckedImage) Unmap(lane int, off, n int64, done func(error)) {
	if s.h.lockLost.Load() {
		done(errLockLost)
		return
	}
	s.Image.Unmap(lane, off, n, done)
}

// flushOwnerFS passes the lock owner of a close(2), which go-fuse hides, to fileHandle.Flush. A
// request is identified by its cancel channel, which go-fuse passes on as the context's Done.
type flushOwnerFS struct {
	fuse.RawFileSystem
	owners *sync.Map // uint64 by <-chan struct{}
}

// Flush implements fuse.RawFileSystem.
func (c flushOwnerFS) Flush(cancel <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	c.owners.Store(cancel, in.LockOwner)
	defer c.owners.Delete(cancel)
	return c.RawFileSystem.Flush(cancel, in)
}
