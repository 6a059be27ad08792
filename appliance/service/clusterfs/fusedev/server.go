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

// Lane is an I/O thread that reads the device.
type Lane interface {
	// Index returns the number that the lane's transfers have in Transfer.Lane.
	Index() int
	Post(fn func()) error
	// Watch arranges for ready to be called whenever fd may have become readable, until stop is
	// called; stopped confirms that. All these calls happen on the lane.
	Watch(fd int, ready func()) (stop func(stopped func()), err error)
}

// Options says what to serve.
type Options struct {
	FD        int    // mounted, non-blocking /dev/fuse; the server closes it
	Lanes     []Lane // in the order in which a growing load uses them
	Files     Files
	FS        fuse.RawFileSystem
	Mount     *fuse.MountOptions // MaxWrite is the size of the largest request
	Transfers int                // on each lane at once
	Bytes     int                // of the buffers of all transfers; each lane has an equal part
	Requests  int                // on goroutines at once; each further lane may add one
	Waits     int                // lock waits, on top of Requests; one more gets ENOLCK
	Log       *slog.Logger
}

// Server serves one connection.
type Server struct {
	o           Options
	proto       *fuse.ProtocolServer
	requestPool sync.Pool // of *fsRequest

	readers  []*laneReader
	stopping sync.Once
	stopped  atomic.Int32 // readers that have finished their shutdown

	waiting lockWaiters
	busy    atomic.Int32 // requests on goroutines
	paused  atomic.Bool  // reading is paused until a request ends
	workers sync.WaitGroup
	done    chan struct{}
}

// Serve replies to the kernel's INIT and starts serving. It owns the descriptor even if it fails.
func Serve(o Options) (*Server, error) {
	s := &Server{o: o, proto: fuse.NewProtocolServer(o.FS, o.Mount), done: make(chan struct{})}
	if err := s.open(); err != nil {
		return nil, errors.Join(fmt.Errorf("fusedev: %w", err), s.close())
	}
	return s, nil
}

func (s *Server) open() error {
	for i := range s.o.Lanes {
		r, err := newLaneReader(s, i)
		if err != nil {
			return err
		}
		s.readers = append(s.readers, r)
	}
	first := s.readers[0]
	if err := first.serveInit(); err != nil {
		return fmt.Errorf("first request: %w", err)
	}
	watching := make(chan error, 1)
	if err := first.lane.Post(func() {
		var err error
		first.stop, err = first.lane.Watch(s.o.FD, first.readRequests)
		watching <- err
	}); err != nil {
		return err
	}
	return <-watching
}

// initLimit bounds the wait for INIT, which mount(2) has already sent.
const initLimit = 10 * time.Second

// serveInit replies to INIT.
func (r *laneReader) serveInit() error {
	s := r.server
	for until := time.Now().Add(initLimit); ; {
		n, e := r.read()
		switch {
		case e == 0:
			return s.servePooled(r.copyRequest(n))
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

func (s *Server) logPostError(err error) {
	if err != nil {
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

// stopReading starts the shutdown after a read has failed. Requests in flight run to completion.
func (s *Server) stopReading(cause syscall.Errno) {
	s.stopping.Do(func() {
		if cause != unix.ENODEV && cause != unix.ECONNABORTED {
			s.o.Log.Error("cannot read FUSE requests any more", "err", cause)
		}
		for _, r := range s.readers {
			s.logPostError(r.lane.Post(r.end))
		}
	})
}

func (s *Server) readerStopped() {
	if int(s.stopped.Add(1)) == len(s.readers) {
		go s.finish()
	}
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
	for _, r := range s.readers {
		err = errors.Join(err, unix.Munmap(r.body))
	}
	return err
}
