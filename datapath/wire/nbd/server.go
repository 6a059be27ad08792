package nbd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/internal/memory"
)

// Peer identifies the client of a connection.
type Peer struct {
	Name    string // the common name of its certificate, "" in the clear
	Address string
}

// Limits bound a server. Zero is the default.
type Limits struct {
	Connections int           // default 1024; more are closed at once
	Handshakes  int           // in progress; one more closes the oldest; default 128
	Window      int           // requests of a connection under way; default 64
	Memory      int64         // bytes of payload in all; default 256 MiB, at least MaxPayload
	Handshake   time.Duration // also bounds Admit; default 10 s
	Stall       time.Duration // without progress in the middle of a message; default 30 s
}

func (l Limits) withDefaults() Limits {
	setDefault(&l.Connections, 1024)
	setDefault(&l.Handshakes, 128)
	setDefault(&l.Window, 64)
	setDefault(&l.Memory, 256<<20)
	setDefault(&l.Handshake, 10*time.Second)
	setDefault(&l.Stall, 30*time.Second)
	return l
}

func setDefault[T int | int64 | time.Duration](v *T, to T) {
	if *v == 0 {
		*v = to
	}
}

// Options configures a Server.
type Options struct {
	TLS        *tls.Config // for STARTTLS; nil refuses it
	RequireTLS bool        // nothing but STARTTLS and ABORT before TLS
	// Open returns the export for a connection; the server closes it. An error that wraps ENOENT
	// means that there is none, and protocol.ErrStale that it has moved.
	Open func(ctx context.Context, name string, peer Peer) (Export, error)
	// List returns the exports that a peer may see. If it is nil, LIST is refused.
	List func(ctx context.Context, peer Peer) []string
	// Upgrade takes a connection that a node has upgraded. It duplicates the descriptor, since the server closes
	// u.Conn afterwards. If it is nil, upgrades are refused.
	Upgrade func(s *Server, u *Upgraded) error
	// Budget, unless nil, lowers Limits.Memory while the node is short of memory.
	Budget *memory.Budget
	Limits Limits
	Log    *slog.Logger // default slog.Default()
}

// Validate returns an error if o is incomplete or invalid.
func (o Options) Validate() error {
	l := o.Limits
	switch {
	case o.Open == nil:
		return fmt.Errorf("nbd: Options.Open is missing: %w", unix.EINVAL)
	case o.RequireTLS && o.TLS == nil:
		return fmt.Errorf("nbd: Options.RequireTLS without a Options.TLS: %w", unix.EINVAL)
	case l.Connections < 0 || l.Handshakes < 0 || l.Window < 0 || l.Memory < 0 || l.Handshake < 0 || l.Stall < 0:
		return fmt.Errorf("nbd: a negative value in Options.Limits: %w", unix.EINVAL)
	}
	return nil
}

// ErrStopped is returned by Serve after Stop.
var ErrStopped = errors.New("nbd: the server was stopped")

// Server serves exports. Its methods are safe from any goroutine.
type Server struct {
	opts   Options
	pool   *bufferPool
	sets   setRegistry
	ctx    context.Context // parent of all connections; cancelled by Stop
	cancel context.CancelFunc
	wg     sync.WaitGroup // counts the connections

	mu          sync.Mutex // guards what follows
	stopped     bool
	refused     uint64
	listeners   map[net.Listener]struct{}
	conns       map[*serverConn]struct{}
	handshaking []*serverConn // in the handshake, oldest first
}

// NewServer returns a server. Serve starts it.
func NewServer(o Options) (*Server, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	if o.Log == nil {
		o.Log = slog.Default()
	}
	if o.TLS != nil {
		o.TLS = forThroughput(o.TLS)
	}
	o.Limits = o.Limits.withDefaults()
	s := &Server{opts: o, pool: newPool(o.Limits.Memory, o.Budget),
		listeners: map[net.Listener]struct{}{}, conns: map[*serverConn]struct{}{}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s, nil
}

// Serve accepts connections until Stop, which makes it return ErrStopped, or an error of l. It
// closes l.
func (s *Server) Serve(l net.Listener) error {
	if !s.listen(l) {
		return errors.Join(ErrStopped, l.Close())
	}
	defer s.unlisten(l)
	for {
		c, err := l.Accept()
		switch {
		case err == nil:
			s.start(c)
		case s.isStopped():
			return ErrStopped
		case errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE) ||
			errors.Is(err, unix.ECONNABORTED) || errors.Is(err, unix.ENOBUFS):
			s.opts.Log.Warn("nbd: accept failed", "error", err)
			time.Sleep(acceptPause)
		default:
			return fmt.Errorf("nbd: accept: %w", err)
		}
	}
}

// acceptPause is the delay after Accept ran out of descriptors or memory.
const acceptPause = 50 * time.Millisecond

func (s *Server) listen(l net.Listener) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		return false
	}
	s.listeners[l] = struct{}{}
	return true
}

func (s *Server) unlisten(l net.Listener) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.listeners, l)
	_ = l.Close()
}

func (s *Server) isStopped() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stopped
}

// start gives a connection its goroutine, unless there are too many.
func (s *Server) start(c net.Conn) {
	sc := newServerConn(s, c)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped || len(s.conns) >= s.opts.Limits.Connections {
		if !s.stopped {
			s.refused++
		}
		sc.cancel()
		_ = c.Close()
		return
	}
	if len(s.handshaking) >= s.opts.Limits.Handshakes {
		_ = s.handshaking[0].raw.Close()
		s.handshaking = s.handshaking[1:]
	}
	s.conns[sc] = struct{}{}
	s.handshaking = append(s.handshaking, sc)
	s.wg.Add(1)
	go func() {
		defer s.wg.Done()
		defer s.removeConn(sc)
		sc.serve()
	}()
}

// handshakeDone removes a connection from handshaking.
func (s *Server) handshakeDone(sc *serverConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removeHandshaking(sc)
}

func (s *Server) removeHandshaking(sc *serverConn) {
	for i, y := range s.handshaking {
		if y == sc {
			s.handshaking = append(s.handshaking[:i:i], s.handshaking[i+1:]...)
			return
		}
	}
}

func (s *Server) removeConn(sc *serverConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removeHandshaking(sc)
	delete(s.conns, sc)
}

// Connections returns the number of connections, including those in the handshake.
func (s *Server) Connections() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns)
}

// Refused returns how many connections were closed because of Limits.Connections.
func (s *Server) Refused() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.refused
}

// Stop takes no more requests, waits until those under way have been answered, and closes. When ctx
// ends first they are cancelled; Stop still waits for them, because they use Exports.
func (s *Server) Stop(ctx context.Context) error {
	for _, sc := range s.stopAccepting() {
		sc.stopReading()
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.wg.Wait()
	}()
	select {
	case <-done:
		s.cancel()
		return nil
	case <-ctx.Done():
	}
	s.cancel()
	for _, sc := range s.stopAccepting() {
		_ = sc.raw.Close()
	}
	<-done
	return fmt.Errorf("nbd: stop: requests were cut off: %w", ctx.Err())
}

// stopAccepting closes the listeners and returns the current connections.
func (s *Server) stopAccepting() []*serverConn {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopped = true
	for l := range s.listeners {
		_ = l.Close()
	}
	conns := make([]*serverConn, 0, len(s.conns))
	for sc := range s.conns {
		conns = append(conns, sc)
	}
	return conns
}

// End ends every stream of an expelled node to a volume's images, and waits for their
// operations.
func (s *Server) End(ctx context.Context, volume, node string) error {
	return s.sets.end(ctx, volume, node)
}
