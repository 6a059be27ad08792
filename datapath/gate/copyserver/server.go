package copyserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/gate/link"
	"lunar/datapath/uring"
)

var (
	errServerClosed = errors.New("the copy server was closed")
	errSuperseded   = errors.New("the copy server has confirmed another session")
)

// Options describes a copy.
type Options struct {
	// Path names a block device or a regular file.
	Path         string
	Volume, Copy string
	// Confirm returns nil if the database, read after the call began, names h.Term as the volume's term and caller as
	// its coordinator. Its error goes to the gate; see link.RefusalOf. It must return when ctx ends.
	Confirm func(ctx context.Context, h link.Hello, caller string) error
	// Log defaults to slog.Default().
	Log *slog.Logger
}

// Server serves one copy.
type Server struct {
	opts     Options
	disk     disk
	engine   *uring.Engine
	file     *uring.File
	ctx      context.Context // ends at Close
	cancel   context.CancelFunc
	released chan struct{} // closed when releaseErr is set

	releaseErr error

	mu       sync.Mutex // guards what follows, and is never held during I/O
	changed  sync.Cond  // the fence has drained, or an admission has ended
	fence    Fence
	session  *session   // the last one admitted; all requests in flight are its own
	incoming link.Queue // for the executor
}

// Open claims the disk. It fails with ErrClaimed while the disk is in use.
func Open(o Options) (*Server, error) {
	d, err := claim(o.Path)
	if err != nil {
		return nil, fmt.Errorf("disk %s: %w", o.Path, err)
	}
	s := &Server{opts: o, disk: d, released: make(chan struct{})}
	s.changed.L = &s.mu
	if err := s.startEngine(); err != nil {
		return nil, errors.Join(fmt.Errorf("disk %s: %w", o.Path, err), s.release())
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	go s.releaseWhenClosed()
	return s, nil
}

// Device returns the major and minor number of the disk, or 0 for a regular file.
func (s *Server) Device() uint64 { return s.disk.number }

// engineOptions describes a copy's own ring. Gates time requests out, so the deadline is the longest possible. Requests
// bring their own buffers, so the pool is the smallest possible.
var engineOptions = uring.Options{
	InFlight: link.Window + 1, Sockets: 1, Files: 1, PoolBytes: 1 << 20, Deadline: 24 * time.Hour,
}

func (s *Server) startEngine() (err error) {
	options := engineOptions
	options.Log = s.opts.Log
	s.engine, err = uring.Open(options)
	if err != nil {
		return err
	}
	if s.file, err = s.engine.Register(s.disk.fd); err != nil {
		return err
	}
	x := newExecutor(s)
	return x.ring.Post(func() { x.ring.OnBatch(x.step) })
}

// Admit returns a session for caller, and ends the previous one. It waits for other admissions, for the database and
// for the previous session's I/O, until ctx ends. Its error is a *link.Refusal.
func (s *Server) Admit(ctx context.Context, h link.Hello, caller string) (link.Session, error) {
	if h.Volume != s.opts.Volume || h.Copy != s.opts.Copy {
		return nil, link.Refuse(link.UnknownCopy, "the disk is not copy %s of volume %s", h.Copy, h.Volume)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)() //nolint:contextcheck // Close ends the admission too
	if err := s.await(ctx, s.fence.Begin); err != nil {
		return nil, s.unavailable("another admission has not ended", err)
	}
	geometry, err := s.prepare(ctx, h, caller)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.changed.Broadcast()
	if err != nil {
		s.fence.Abort()
		return nil, link.RefusalOf(err)
	}
	ticket, _ := s.fence.Admit() // prepare has confirmed and drained
	s.session = &session{Ending: link.NewEnding(), server: s, ticket: ticket, disk: geometry}
	if s.ctx.Err() != nil {
		s.session.end(errServerClosed)
	}
	return s.session, nil
}

// prepare does everything for which an admission waits.
func (s *Server) prepare(ctx context.Context, h link.Hello, caller string) (link.Disk, error) {
	if err := s.opts.Confirm(ctx, h, caller); err != nil {
		return link.Disk{}, err
	}
	if err := ctx.Err(); err != nil {
		return link.Disk{}, s.unavailable("the admission was given up", err)
	}
	s.mu.Lock()
	s.fence.Confirm()
	s.endSession(errSuperseded)
	s.mu.Unlock()
	if err := s.await(ctx, s.fence.Drained); err != nil {
		return link.Disk{}, s.unavailable("it has not finished the requests of the previous session", err)
	}
	if err := s.engine.Do(ctx, 0, &uring.Op{Code: uring.Flush, File: s.file}); err != nil {
		return link.Disk{}, s.unavailable("its cache cannot be flushed", err)
	}
	geometry, err := s.disk.geometry()
	if err != nil {
		return link.Disk{}, s.unavailable("its size is unknown", err)
	}
	return geometry, nil
}

func (s *Server) unavailable(why string, err error) error {
	if s.ctx.Err() != nil {
		return link.Refuse(link.Unavailable, "disk %s: %v", s.opts.Path, errServerClosed)
	}
	return link.Refuse(link.Unavailable, "disk %s: %s: %v", s.opts.Path, why, err)
}

// await calls ready under the lock, until that returns true or ctx ends.
func (s *Server) await(ctx context.Context, ready func() bool) error {
	defer context.AfterFunc(ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.changed.Broadcast()
	})()
	s.mu.Lock()
	defer s.mu.Unlock()
	for ctx.Err() == nil {
		if ready() {
			return nil
		}
		s.changed.Wait()
	}
	return ctx.Err()
}

// endSession ends the present session, if any. The caller holds mu.
func (s *Server) endSession(reason error) {
	if s.session != nil {
		s.session.end(reason)
	}
}

// wake makes the executor take a step. Posts fail only after the last request has ended.
func (s *Server) wake() { _ = s.engine.Ring(0).Post(func() {}) }

// Close ends the session, and releases the disk when its I/O has ended. If ctx ends first, Close returns an error, and
// the disk stays claimed until then. It may be called again.
func (s *Server) Close(ctx context.Context) error {
	s.cancel()
	s.mu.Lock()
	s.endSession(errServerClosed)
	s.mu.Unlock()
	select {
	case <-s.released:
		return s.releaseErr
	case <-ctx.Done():
		return fmt.Errorf("disk %s has not finished its requests: %w", s.opts.Path, context.Cause(ctx))
	}
}

func (s *Server) releaseWhenClosed() {
	<-s.ctx.Done()
	s.mu.Lock()
	s.endSession(errServerClosed)
	for !s.fence.Drained() || !s.fence.Begin() {
		s.changed.Wait()
	}
	s.mu.Unlock()
	s.releaseErr = s.release()
	close(s.released)
}

func (s *Server) release() error {
	var err error
	if s.file != nil {
		err = s.file.Close()
	}
	if s.engine != nil {
		err = errors.Join(err, s.engine.Close(context.Background()))
	}
	return errors.Join(err, unix.Close(s.disk.fd))
}
