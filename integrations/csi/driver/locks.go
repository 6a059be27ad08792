package driver

import (
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// backgroundWait bounds the wait of a call for the work of ifFree.
const backgroundWait = time.Minute

// objectLocks admits one call at a time for each volume or snapshot.
type objectLocks struct{ held sync.Map }

// with calls do with the lock of id. It fails at once if another call has that, and waits for ifFree.
func (l *objectLocks) with(id string, do func() error) error {
	for {
		holder, busy := l.held.LoadOrStore(id, nil)
		if !busy {
			break
		}
		done, background := holder.(chan struct{})
		if background {
			select {
			case <-done:
				continue
			case <-time.After(backgroundWait):
			}
		}
		return status.Errorf(codes.Aborted, "another call for %s is in progress", id)
	}
	defer l.held.Delete(id)
	return do()
}

// ifFree calls do with the lock of id, unless that is taken. It is for short work that no call has asked for.
func (l *objectLocks) ifFree(id string, do func() error) error {
	done := make(chan struct{})
	if _, busy := l.held.LoadOrStore(id, done); busy {
		return nil
	}
	defer close(done)
	defer l.held.Delete(id)
	return do()
}
