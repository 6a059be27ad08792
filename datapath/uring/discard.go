package uring

import (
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
	fd          int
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
		select {
		case <-j.ring.stopped: // the file may be closed, and its descriptor reused
			continue
		default:
		}
		res := -int32(blkdiscard(j.fd, j.off, j.length))
		_ = j.ring.mail.post(func() { j.ring.complete(sys.CQE{UserData: j.tag, Res: res}) }, true)
	}
}

// stop ends the goroutine and waits for it. The rings must have stopped.
func (h *discardWorker) stop() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.jobs != nil {
		close(h.jobs)
		<-h.ended
	}
}

// blkdiscard calls the ioctl BLKDISCARD of linux/fs.h.
func blkdiscard(fd int, off, length int64) syscall.Errno {
	span := [2]uint64{uint64(off), uint64(length)}
	_, _, e := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.BLKDISCARD, uintptr(unsafe.Pointer(&span)))
	return e
}

// discardByIoctl passes op to the discardWorker. The result arrives as a completion of op's slot.
func (r *Ring) discardByIoctl(op *Op) {
	j := discardJob{ring: r, tag: r.tag(op.slot), fd: op.File.fd, off: op.Offset, length: op.Length}
	if !r.engine.discards.enqueue(j) {
		r.ready = append(r.ready, sys.CQE{UserData: j.tag, Res: -int32(unix.EBUSY)})
	}
}
