package volume

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// Sentinels of locks.
var (
	ErrLocked   = fmt.Errorf("the range is locked by another owner: %w", unix.EAGAIN)
	ErrLockLost = fmt.Errorf("this node was declared down while the file was locked; another program "+
		"may have acquired the lock: %w",
		unix.EIO)
)

// errUnclaimed delays a call until the coordinator knows this node's locks.
var errUnclaimed = fmt.Errorf("the coordinator does not know this node's locks yet: %w", protocol.ErrUnsent)

// LockRequest is a program's request for a cluster-wide file lock.
type LockRequest struct {
	Flock     bool   // an flock lock, not an fcntl one; the kinds do not conflict
	Owner     uint64 // as the kernel numbers them
	PID       uint32
	First     int64
	Last      int64 // included
	Exclusive bool
	Wait      bool   // until ctx ends; else ErrLocked
	Lost      func() // called before I/O resumes if the owner loses its locks; must not block
}

func (r *LockRequest) owner() protocol.LockOwner {
	return protocol.LockOwner{Flock: r.Flock, Number: r.Owner}
}

func (r *LockRequest) lock() protocol.Lock {
	return protocol.Lock{First: r.First, Last: r.Last, Exclusive: r.Exclusive}
}

// testRequest returns a request that only tests for conflicts.
func (r *LockRequest) testRequest(image protocol.ImageID) protocol.LockRequest {
	return protocol.LockRequest{Call: protocol.Call{Image: image}, Test: true,
		Want: protocol.Held{Owner: r.owner(), Locks: protocol.LockSet{r.lock()}}}
}

// lockClient tracks the locks that this node's programs hold on a volume.
type lockClient struct {
	claimMu sync.RWMutex   // held shared during a request, exclusively during a claim
	ownerMu [64]sync.Mutex // serialize the requests of each owner
	waits   chan struct{}  // a slot per wait at the coordinator

	resyncing atomic.Bool

	mu   sync.Mutex // guards the fields below
	own  protocol.OwnLocks
	lost map[lockKey]func()
}

type lockKey struct {
	image protocol.ImageID
	owner protocol.LockOwner
}

// maxLockWaits is how many waits a coordinator accepts from one node. Further waiters poll.
const maxLockWaits = 256

func newLockClient() *lockClient {
	return &lockClient{waits: make(chan struct{}, maxLockWaits), lost: map[lockKey]func(){}}
}

// closeGrace is how long even a non-blocking request waits for a conflicting lock, because the
// kernel reports a file's release only after close(2) has returned. lockRetry is the polling
// interval.
const (
	closeGrace = 100 * time.Millisecond
	lockRetry  = 100 * time.Millisecond
)

// Lock acquires a lock, replacing the owner's locks in that range.
func (im *Image) Lock(ctx context.Context, r LockRequest) error {
	settled := context.WithoutCancel(ctx) // cancelling would leave the outcome unknown
	for waited := false; ; {
		a, err := im.v.tryLock(settled, im.id, &r)
		switch {
		case err != nil:
			return fmt.Errorf("image %s: lock: %w", im.path, err)
		case a.Granted:
			return nil
		case !r.Wait && !a.Early && waited:
			return fmt.Errorf("image %s: lock of %d to %d, process %d on node %s: %w", im.path,
				a.By.First, a.By.Last, a.By.PID, a.By.Node, ErrLocked)
		}
		waiting := settled
		if r.Wait {
			waiting = ctx
		}
		if err := im.v.awaitLock(waiting, im.id, &r, a.Early); err != nil {
			return fmt.Errorf("image %s: %w", im.path, err)
		}
		waited = !a.Early
	}
}

// tryLock tries once. As in flock(2), a failed conversion releases the previous lock.
func (v *Volume) tryLock(ctx context.Context, image protocol.ImageID, r *LockRequest) (a protocol.LockAnswer, err error) {
	defer v.locks.lockOwner(r.Owner)()
	a, err = v.setLocks(ctx, image, r, func(has protocol.LockSet) protocol.LockSet { return has.With(r.lock()) })
	if r.Flock && err == nil && !a.Granted && !a.Early {
		_, err = v.setLocks(ctx, image, r, func(protocol.LockSet) protocol.LockSet { return nil })
	}
	return a, err
}

func (l *lockClient) lockOwner(owner uint64) (end func()) {
	m := &l.ownerMu[owner%uint64(len(l.ownerMu))]
	m.Lock()
	return m.Unlock
}

// Unlock releases the owner's locks from First to Last.
func (im *Image) Unlock(ctx context.Context, r LockRequest) error {
	defer im.v.locks.lockOwner(r.Owner)()
	_, err := im.v.setLocks(context.WithoutCancel(ctx), im.id, &r,
		func(has protocol.LockSet) protocol.LockSet { return has.Without(r.First, r.Last) })
	if err != nil {
		return fmt.Errorf("image %s: unlock: %w", im.path, err)
	}
	return nil
}

// setLocks changes an owner's locks on a file. The caller holds the owner's mutex.
func (v *Volume) setLocks(
	ctx context.Context, image protocol.ImageID, r *LockRequest, edit func(protocol.LockSet) protocol.LockSet,
) (a protocol.LockAnswer, err error) {
	l := v.locks
	l.mu.Lock()
	want := l.own.Of(image, r.owner())
	if r.Lost != nil {
		l.lost[lockKey{image, want.Owner}] = r.Lost
	}
	l.mu.Unlock()
	defer l.dropUnusedCallback(image, want.Owner)
	want.PID = r.PID
	next := edit(want.Locks)
	if len(want.Locks)+len(next) == 0 {
		return protocol.LockAnswer{Granted: true}, nil
	}
	for _, step := range want.Locks.Steps(next) {
		want.Locks = step
		if a, err = v.requestLocks(ctx, image, want); err != nil || !a.Granted {
			break
		}
	}
	return a, err
}

// dropUnusedCallback forgets the Lost callback of an owner that holds no lock.
func (l *lockClient) dropUnusedCallback(image protocol.ImageID, o protocol.LockOwner) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.own.Of(image, o).Locks) == 0 {
		delete(l.lost, lockKey{image, o})
	}
}

// requestLocks sends an owner's wanted locks to the current coordinator.
func (v *Volume) requestLocks(ctx context.Context, image protocol.ImageID, want protocol.Held) (a protocol.LockAnswer, err error) {
	l := v.locks
	err = v.call(ctx, func(ctx context.Context, t *term, _ bool) (err error) {
		l.claimMu.RLock()
		defer l.claimMu.RUnlock()
		if !t.claimed.Load() {
			return errUnclaimed
		}
		r := l.request(t, image, want)
		if a, err = t.c.Lock(ctx, v.opts.Node, r); err == nil {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.own.Answered(r, a)
		}
		return err
	})
	if err != nil && !errors.Is(err, unix.ENOLCK) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.own.Unanswered()
		v.monitor.scheduleRetry() // wakes an idle monitor for resyncLocks
	}
	return a, err
}

func (l *lockClient) request(t *term, image protocol.ImageID, want protocol.Held) protocol.LockRequest {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.own.Request(protocol.Call{Image: image, Epoch: t.epoch}, want)
}

// awaitLock waits until r is worth another try. A non-blocking request waits only for closeGrace
// or, if early, until all nodes have claimed their locks.
func (v *Volume) awaitLock(ctx context.Context, image protocol.ImageID, r *LockRequest, early bool) error {
	waiting, cancel, q := ctx, context.CancelFunc(func() {}), r.testRequest(image)
	switch {
	case r.Wait:
	case early:
		q.Want.Locks = nil
	default:
		waiting, cancel = context.WithTimeout(ctx, closeGrace)
	}
	defer cancel()
	err := v.awaitAtCoordinator(waiting, q)
	switch {
	case ctx.Err() != nil:
		return fmt.Errorf("wait for a lock: %w", ctx.Err())
	case errors.Is(err, unix.ENOLCK):
		return err
	case err != nil:
		_ = clock.Sleep(waiting, lockRetry)
	}
	return nil
}

func (v *Volume) awaitAtCoordinator(ctx context.Context, r protocol.LockRequest) error {
	select {
	case v.locks.waits <- struct{}{}:
		defer func() { <-v.locks.waits }()
	default:
		return ErrBusy
	}
	t := v.term.Load()
	if t.c == nil {
		return errUnclaimed
	}
	r.Epoch = t.epoch
	ctx, done := t.begin(ctx)
	defer done()
	return t.c.AwaitLock(ctx, v.opts.Node, r)
}

// TestLock reports whether r could be granted now. If not, at is the conflicting lock, with a PID
// only if its process is on this node.
func (im *Image) TestLock(ctx context.Context, r LockRequest) (free bool, at LockRequest, err error) {
	ctx = context.WithoutCancel(ctx)
	for waited := false; ; {
		var a protocol.LockAnswer
		err := im.v.call(ctx, func(ctx context.Context, t *term, _ bool) (err error) {
			q := r.testRequest(im.id)
			q.Epoch = t.epoch
			a, err = t.c.Lock(ctx, im.v.opts.Node, q)
			return err
		})
		if err != nil || a.Granted || waited && !a.Early {
			at = LockRequest{First: a.By.First, Last: a.By.Last, Exclusive: a.By.Exclusive}
			if a.By.Node == im.v.opts.Node {
				at.PID = a.By.PID
			}
			return a.Granted, at, err
		}
		if err := im.v.awaitLock(ctx, im.id, &r, a.Early); err != nil {
			return false, at, err
		}
		waited = !a.Early
	}
}

// claimLocks sends this node's locks to a coordinator. Owners that have lost a lock are notified
// before anything resumes.
func (v *Volume) claimLocks(ctx context.Context, t *term) error {
	l := v.locks
	l.claimMu.Lock()
	defer l.claimMu.Unlock()
	l.mu.Lock()
	c := l.own.Claim()
	l.mu.Unlock()
	a, err := t.c.ClaimLocks(ctx, v.opts.Node, t.epoch, c)
	if err != nil {
		return err
	}
	l.mu.Lock()
	l.own.Claimed(a)
	l.mu.Unlock()
	for _, h := range a.Lost {
		v.loseLock(lockKey{h.Image, h.Owner}) //nolint:contextcheck // it must not end early
	}
	t.claimed.Store(true)
	return nil
}

func (v *Volume) loseLock(k lockKey) {
	l := v.locks
	l.mu.Lock()
	notify := l.lost[k]
	delete(l.lost, k)
	l.mu.Unlock()
	if notify != nil {
		notify()
	}
	v.syncLanes() // I/O issued before the notification is now parked or sent
	if im := v.imageByID(k.image); im != nil {
		v.opts.Log.Error("a lock was lost: I/O to the file fails for the former lock holder",
			"volume", v.opts.Name, "image", im.path)
		im.lockLosses.Add(1)     // fails calls to the coordinator
		im.unparkAll(time.Now()) // fails parked I/O
	}
}

// syncLanes waits until every lane has finished its current work.
func (v *Volume) syncLanes() {
	done := make(chan struct{}, len(v.opts.Lanes))
	for i := range v.opts.Lanes {
		v.postOrRun(context.Background(), i, func() { done <- struct{}{} })
	}
	for range v.opts.Lanes {
		<-done
	}
}

func (l *lockClient) isUnsure() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.own.Unsure
}

// resyncLocks claims again if the coordinator may list more locks than this node holds. Called by
// the monitor.
func (v *Volume) resyncLocks(ctx context.Context) {
	t := v.term.Load()
	if !v.locks.isUnsure() || t.c == nil || !t.claimed.Load() || !v.locks.resyncing.CompareAndSwap(false, true) {
		return
	}
	v.workers.run(func() {
		defer v.locks.resyncing.Store(false)
		limited, cancel := context.WithTimeout(ctx, attachLimit)
		defer cancel()
		limited, done := t.begin(limited)
		defer done()
		_ = v.claimLocks(limited, t) // the next tick tries again
	})
}
