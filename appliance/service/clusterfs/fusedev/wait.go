package fusedev

import (
	"sync"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// lockWaiters tracks the requests that wait for a lock. They may wait indefinitely, so they have
// their own limit, and they alone can be interrupted by a signal.
type lockWaiters struct {
	mu  sync.Mutex // guards all
	all map[uint64]struct{}
}

// add records a request, or returns false if the limit is reached.
func (w *lockWaiters) add(unique uint64, limit int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.all) >= limit {
		return false
	}
	if w.all == nil {
		w.all = map[uint64]struct{}{}
	}
	w.all[unique] = struct{}{}
	return true
}

func (w *lockWaiters) remove(unique uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.all, unique)
}

func (w *lockWaiters) has(unique uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, ok := w.all[unique]
	return ok
}

// copyLockRequest works like copyRequest, with a small reply buffer that is not pooled.
func (r *laneReader) copyLockRequest(n int) *fsRequest {
	return r.fill(&fsRequest{out: make([]byte, replySize)}, n)
}

// serveLockWait passes a blocking lock request to the file system.
func (s *Server) serveLockWait(w *fsRequest) {
	unique := w.unique()
	if !s.waiting.add(unique, s.o.Waits) {
		s.logReplyError(s.replyError(unique, unix.ENOLCK))
		return
	}
	s.workers.Go(func() {
		err := s.serve(w)
		s.waiting.remove(unique)
		s.logReplyError(err)
	})
}

// interrupt forwards an INTERRUPT if its request waits for a lock. Other requests end by
// themselves, and the kernel needs no reply. If the file system has not seen the request yet, it
// replies EAGAIN and the kernel retries.
//
// Another lane may have read the request, and not have recorded it yet. That lane does both in one callback, so the
// INTERRUPT visits the lanesLeft other lanes before it is dropped. It takes a buffer only when it is forwarded.
func (r *laneReader) interrupt(in fuse.InterruptIn, lanesLeft int) {
	s, next := r.server, r.next()
	switch {
	case r.ended:
	case s.waiting.has(in.Unique):
		*(*fuse.InterruptIn)(unsafe.Pointer(&r.head[0])) = in // as if this lane had just read it
		s.serveAsync(r.copyRequest(int(unsafe.Sizeof(in))))
	case lanesLeft > 0:
		_ = next.lane.Post(func() { next.interrupt(in, lanesLeft-1) }) // fails only if the engine has closed
	}
}
