package uring

import (
	"context"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring/internal/sys"
)

// maxQueuedDiscards bounds the discards that wait for the discardWorker.
const maxQueuedDiscards = 16

// discardWorker discards by ioctl(2) on kernels without the io_uring command (before Linux 6.12).
// It is one goroutine per engine, started by the first such discard.
type discardWorker struct {
	mu    sync.Mutex // guards jobs
	jobs  chan discardJob
	ended chan struct{}
}

type discardJob struct {
	ring        *Ring
	tag         uint64
	fd          int // a duplicate that the job owns, since the file may be closed once its ring has stopped
	off, length int64
}

// enqueue hands a job to the worker. It returns false if the queue is full.
func (h *discardWorker) enqueue(j discardJob) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.jobs == nil {
		h.jobs, h.ended = make(chan discardJob, maxQueuedDiscards), make(chan struct{})
		go h.run()
	}
	select {
	case h.jobs <- j:
		return true
	default:
		return false
	}
}

func (h *discardWorker) run() {
	defer close(h.ended)
	for j := range h.jobs {
		res := -int32(unix.ECANCELED)
		select {
		case <-j.ring.stopped:
		default:
			res = -int32(blkdiscard(j.fd, j.off, j.length))
		}
		_ = unix.Close(j.fd)
		_ = j.ring.mail.post(func() { j.ring.complete(sys.CQE{UserData: j.tag, Res: res}) }, true)
	}
}

// stop ends the goroutine, and waits for it until ctx ends: an ioctl may hang on a dead path. The rings must have
// stopped.
func (h *discardWorker) stop(ctx context.Context) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.jobs != nil {
		close(h.jobs)
		select {
		case <-h.ended:
		case <-ctx.Done():
		}
	}
}

// blkdiscard calls the ioctl BLKDISCARD of linux/fs.h. Tests replace it.
var blkdiscard = func(fd int, off, length int64) syscall.Errno {
	span := [2]uint64{uint64(off), uint64(length)}
	_, _, e := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.BLKDISCARD, uintptr(unsafe.Pointer(&span)))
	return e
}

// discardByIoctl passes op to the discardWorker. The result arrives as a completion of op's slot.
func (r *Ring) discardByIoctl(op *Op) {
	tag := r.tag(op.slot)
	fd, _, errno := unix.Syscall(unix.SYS_FCNTL, uintptr(op.File.fd), unix.F_DUPFD_CLOEXEC, 0)
	if errno == 0 {
		if r.engine.discards.enqueue(discardJob{ring: r, tag: tag, fd: int(fd), off: op.Offset, length: op.Length}) {
			return
		}
		_ = unix.Close(int(fd))
		errno = unix.EBUSY
	}
	r.ready = append(r.ready, sys.CQE{UserData: tag, Res: -int32(errno)})
}
