package fusedev

import (
	"fmt"
	"syscall"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// Protocol constants; see fuse(4) and linux/fuse.h.
const (
	opRead      = 15
	opWrite     = 16
	opInterrupt = 36

	opWaitForLock = 33

	headSize  = int(unsafe.Sizeof(fuse.ReadIn{})) // as large as WriteIn
	outSize   = int(unsafe.Sizeof(fuse.OutHeader{}))
	replySize = 512 // bounds a reply without its payload
)

// read reads one request: its first bytes into head, the rest into body.
func (r *laneReader) read() (int, syscall.Errno) {
	r.iov[0].Base, r.iov[1].Base = (*byte)(unsafe.Pointer(&r.head[0])), &r.body[0]
	r.iov[0].SetLen(headSize)
	r.iov[1].SetLen(len(r.body))
	fd := uintptr(r.server.o.FD)
	n, _, e := syscall.RawSyscall(unix.SYS_READV, fd, uintptr(unsafe.Pointer(&r.iov[0])), uintptr(len(r.iov)))
	return int(n), e
}

// write sends one reply to the kernel. A vanished request or mount is not an error.
func write(fd int, iov []unix.Iovec) error {
	_, _, e := syscall.RawSyscall(unix.SYS_WRITEV, uintptr(fd), uintptr(unsafe.Pointer(&iov[0])), uintptr(len(iov)))
	switch e {
	case 0, unix.ENOENT, unix.ENODEV, unix.ECONNABORTED, unix.EPERM:
		return nil
	}
	return fmt.Errorf("answer to the kernel: %w", e)
}

// dispatch starts the request of n bytes that was just read.
func (r *laneReader) dispatch(n int) {
	s, in := r.server, (*fuse.InHeader)(unsafe.Pointer(&r.head[0]))
	switch {
	case in.Opcode == opInterrupt:
		r.interrupt(*(*fuse.InterruptIn)(unsafe.Pointer(in)), len(s.readers)-1)
	case in.Opcode == opWaitForLock:
		s.serveLockWait(r.copyLockRequest(n))
	case (in.Opcode == opRead || in.Opcode == opWrite) && r.startTransfer(in, n):
	default:
		s.serveAsync(r.copyRequest(n))
	}
}

func (s *Server) replyError(unique uint64, e syscall.Errno) error {
	out := fuse.OutHeader{Length: uint32(outSize), Status: -int32(e), Unique: unique}
	return write(s.o.FD, []unix.Iovec{{Base: (*byte)(unsafe.Pointer(&out)), Len: uint64(outSize)}})
}

func (s *Server) logReplyError(err error) {
	if err != nil {
		s.o.Log.Error("cannot reply to a FUSE request; the calling program may hang", "err", err)
	}
}

// fsRequest holds the buffers of a request that go-fuse serves.
type fsRequest struct {
	head [headSize]byte
	body []byte
	n    int // bytes in head and body
	out  []byte
}

func (w *fsRequest) unique() uint64 { return (*fuse.InHeader)(unsafe.Pointer(&w.head[0])).Unique }

// copyRequest returns a pooled copy of the request that was just read.
func (r *laneReader) copyRequest(n int) *fsRequest {
	s := r.server
	w, ok := s.requestPool.Get().(*fsRequest)
	if !ok {
		w = &fsRequest{out: make([]byte, replySize+s.o.Mount.MaxWrite)}
	}
	return r.fill(w, n)
}

func (r *laneReader) fill(w *fsRequest, n int) *fsRequest {
	w.n = n
	w.head = *(*[headSize]byte)(unsafe.Pointer(&r.head[0]))
	w.body = append(w.body[:0], r.body[:max(0, n-headSize)]...)
	return w
}

// serveAsync passes a request to the file system on a goroutine.
func (s *Server) serveAsync(w *fsRequest) {
	s.busy.Add(1)
	s.workers.Go(func() {
		s.logReplyError(s.servePooled(w))
		s.busy.Add(-1)
		if s.paused.Swap(false) {
			s.logPostError(s.readers[0].scheduleRead())
		}
	})
}

// servePooled serves a request from copyRequest and returns it to the pool.
func (s *Server) servePooled(w *fsRequest) error {
	defer s.requestPool.Put(w)
	return s.serve(w)
}

func (s *Server) serve(w *fsRequest) error {
	in := [][]byte{w.head[:min(w.n, headSize)]}
	if w.n > headSize {
		in = append(in, w.body)
	}
	n, status := s.proto.HandleRequest(in, [][]byte{w.out})
	switch {
	case status != fuse.OK:
		return s.replyError(w.unique(), syscall.Errno(status))
	case n == 0: // the request needs no reply
		return nil
	}
	return write(s.o.FD, []unix.Iovec{{Base: &w.out[0], Len: uint64(n)}})
}
