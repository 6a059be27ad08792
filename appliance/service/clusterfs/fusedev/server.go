package fusedev

import (
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// Files serves the transfers that can start on a lane without blocking.
type Files interface {
	// Begin starts t on the lane and returns true. t.Done is then called there once, possibly
	// before Begin returns. If Begin returns false, it holds no resources and the file system
	// serves t. It never blocks.
	Begin(t *Transfer) bool
	// End releases what Begin acquired for t, and returns the errno for the I/O's result err. If
	// err is nil, it is called on the lane after the reply; otherwise on a goroutine before it.
	End(t *Transfer, err error) syscall.Errno
}

// Lane is the I/O thread that reads the device.
type Lane interface {
	Post(fn func()) error
	// Watch arranges for ready to be called whenever fd may have become readable, until stop is
	// called; stopped confirms that. All these calls happen on the lane.
	Watch(fd int, ready func()) (stop func(stopped func()), err error)
}

// Options says what to serve.
type Options struct {
	FD        int // mounted, non-blocking /dev/fuse; the server closes it
	Lane      Lane
	Files     Files
	FS        fuse.RawFileSystem
	Mount     *fuse.MountOptions // MaxWrite is the size of the largest request
	Transfers int                // on the lane at once
	Requests  int                // on goroutines at once
	Waits     int                // lock waits, on top of Requests; one more gets ENOLCK
	Log       *slog.Logger
}

// Server serves one connection.
type Server struct {
	o           Options
	proto       *fuse.ProtocolServer
	requestPool sync.Pool // of *fsRequest

	// Only the lane uses these fields.
	head     [headSize / 8]uint64 // the request's first bytes
	body     []byte               // the rest
	iov      [2]unix.Iovec
	stop     func(stopped func())
	free     []*Transfer
	inFlight int // transfers in flight
	ended    bool

	waiting lockWaiters
	busy    atomic.Int32 // requests on goroutines
	paused  atomic.Bool  // reading is paused until a request ends
	workers sync.WaitGroup
	done    chan struct{}
}

// maxBatch bounds the requests that are read before the lane does other work.
const maxBatch = 64

// Serve replies to the kernel's INIT and starts serving. It owns the descriptor even if it fails.
func Serve(o Options) (*Server, error) {
	s := &Server{o: o, proto: fuse.NewProtocolServer(o.FS, o.Mount), done: make(chan struct{})}
	if err := s.open(); err != nil {
		return nil, errors.Join(fmt.Errorf("fusedev: %w", err), s.close())
	}
	return s, nil
}

func (s *Server) open() (err error) {
	if s.body, err = unix.Mmap(-1, 0, s.o.Mount.MaxWrite, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE); err != nil {
		return fmt.Errorf("buffer of %d bytes: %w", s.o.Mount.MaxWrite, err)
	}
	for range s.o.Transfers {
		s.free = append(s.free, newTransfer(s))
	}
	if err := s.serveInit(); err != nil {
		return fmt.Errorf("first request: %w", err)
	}
	watching := make(chan error, 1)
	if err := s.o.Lane.Post(func() {
		var err error
		s.stop, err = s.o.Lane.Watch(s.o.FD, s.readRequests)
		watching <- err
	}); err != nil {
		return err
	}
	return <-watching
}

// initLimit bounds the wait for INIT, which mount(2) has already sent.
const initLimit = 10 * time.Second

// serveInit replies to INIT.
func (s *Server) serveInit() error {
	for until := time.Now().Add(initLimit); ; {
		n, e := s.read()
		switch {
		case e == 0:
			return s.servePooled(s.copyRequest(n))
		case e != unix.EAGAIN && e != unix.EINTR:
			return e
		case time.Now().After(until):
			return unix.ETIMEDOUT
		}
		ready := []unix.PollFd{{Fd: int32(s.o.FD), Events: unix.POLLIN}}
		_, _ = unix.Poll(ready, int(initLimit/time.Millisecond))
	}
}

// Done is closed when the mount is gone and every request has ended.
func (s *Server) Done() <-chan struct{} { return s.done }

// readRequests reads and dispatches a batch of requests.
func (s *Server) readRequests() {
	for range maxBatch {
		if s.ended || !s.hasCapacity() {
			return
		}
		n, e := s.read()
		switch e {
		case 0:
			s.dispatch(n)
		case unix.EINTR, unix.ENOENT: // ENOENT: the request was interrupted
		case unix.EAGAIN:
			return
		default:
			if e != unix.ENODEV && e != unix.ECONNABORTED {
				s.o.Log.Error("cannot read FUSE requests any more", "err", e)
			}
			s.stopReading()
			return
		}
	}
	s.scheduleRead()
}

// scheduleRead queues readRequests behind the lane's other work.
func (s *Server) scheduleRead() {
	if err := s.o.Lane.Post(s.readRequests); err != nil {
		s.o.Log.Error("cannot read FUSE requests any more", "err", err)
	}
}

// hasCapacity reports whether another request may be read. If not, the next request to end resumes
// reading.
func (s *Server) hasCapacity() bool {
	if int(s.busy.Load()) < s.o.Requests {
		return true
	}
	s.paused.Store(true)
	return int(s.busy.Load()) < s.o.Requests
}

// stopReading starts the shutdown. Requests in flight run to completion.
func (s *Server) stopReading() {
	s.ended = true
	s.finishIfIdle()
}

// finishIfIdle completes the shutdown once no transfer is in flight.
func (s *Server) finishIfIdle() {
	if !s.ended || s.inFlight > 0 || s.stop == nil {
		return
	}
	stop := s.stop
	s.stop = nil
	stop(func() { go s.finish() })
}

func (s *Server) finish() {
	defer close(s.done)
	s.workers.Wait()
	if err := s.close(); err != nil {
		s.o.Log.Warn("cannot close the FUSE connection", "err", err)
	}
	s.o.FS.OnUnmount()
}

func (s *Server) close() error {
	err := unix.Close(s.o.FD)
	if s.body != nil {
		err = errors.Join(err, unix.Munmap(s.body))
	}
	return err
}
