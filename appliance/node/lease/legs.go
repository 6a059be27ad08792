package lease

import (
	"errors"
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/appliance/node/fence/guard"
)

// guardedLegs holds what a guard needs to tear down the legs of this node's mirrors, so that a new guard gets it too.
// A leg belongs to no incarnation: it stays with the guard until it has been disconnected.
type guardedLegs struct {
	mu     sync.Mutex // held during the calls of the guard, so that a new guard misses no leg and gets no released one
	lastID uint64
	byID   map[uint64]*guardedLeg
}

type guardedLeg struct {
	path            string
	process, socket int          // duplicates, because a lost gate process is closed before its legs are released
	guard           *guard.Guard // the last one that got the leg; may be nil
}

// GuardLeg hands the guard the leg at path, with its socket and the pidfd of its gate process. Call it before md uses
// the leg, and release after the leg has been disconnected. release is idempotent.
func (mgr *Manager) GuardLeg(path string, process, socket *os.File) (release func(), err error) {
	l, err := newGuardedLeg(path, process, socket)
	if err != nil {
		return nil, fmt.Errorf("hand %s to the guard: %w", path, err)
	}
	all := &mgr.legs
	all.mu.Lock()
	defer all.mu.Unlock()
	all.lastID++
	id := all.lastID
	if err := l.handTo(mgr.Guard(), id); err != nil {
		l.close()
		return nil, err
	}
	if all.byID == nil {
		all.byID = map[uint64]*guardedLeg{}
	}
	all.byID[id] = l
	return sync.OnceFunc(func() { mgr.unguardLeg(id) }), nil
}

func (mgr *Manager) unguardLeg(id uint64) {
	all := &mgr.legs
	all.mu.Lock()
	defer all.mu.Unlock()
	l := all.byID[id]
	delete(all.byID, id)
	l.close()
	if l.guard == nil {
		return
	}
	if err := l.guard.RemoveLeg(id); err != nil && !errors.Is(err, guard.ErrLost) {
		mgr.deps.Log.Warn("cannot unregister a leg from the guard process", "leg", l.path, "error", err)
	}
}

// handTo gives g the legs that it lacks.
func (all *guardedLegs) handTo(g *guard.Guard) error {
	all.mu.Lock()
	defer all.mu.Unlock()
	for id, l := range all.byID {
		if err := l.handTo(g, id); err != nil {
			return err
		}
	}
	return nil
}

func newGuardedLeg(path string, process, socket *os.File) (l *guardedLeg, err error) {
	l = &guardedLeg{path: path}
	if l.process, err = duplicate(process); err != nil {
		return nil, err
	}
	if l.socket, err = duplicate(socket); err != nil {
		return nil, errors.Join(err, unix.Close(l.process))
	}
	return l, nil
}

func (l *guardedLeg) handTo(g *guard.Guard, id uint64) error {
	if g == nil || g == l.guard {
		return nil
	}
	if err := g.AddLeg(id, l.path, l.process, l.socket); err != nil {
		return err
	}
	l.guard = g
	return nil
}

func (l *guardedLeg) close() {
	_ = unix.Close(l.process)
	_ = unix.Close(l.socket)
}

// duplicate avoids f.Fd, which could make the socket blocking for its gate too.
func duplicate(f *os.File) (fd int, err error) {
	raw, err := f.SyscallConn()
	if err != nil {
		return -1, err
	}
	if closed := raw.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0) }); closed != nil {
		return -1, closed
	}
	return fd, err
}
