package mux

import (
	"crypto/tls"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring"
	"lunar/datapath/wire/nbd"
)

const simSendBuffer = 64 << 10

var (
	unusedTLS  = &tls.Config{}
	testSecret = []byte("0123456789abcdef0123456789abcdef")
)

// simNetwork provides lanes and sockets on the fake clock.
type simNetwork struct {
	// faulty makes mailboxes overflow, and lets data arrive after its socket has closed.
	faulty atomic.Bool
	down   atomic.Bool // dials fail

	pending atomic.Int64 // of all lanes

	randomMu sync.Mutex
	random   *rand.Rand

	mu      sync.Mutex   // guards all sockets
	sockets []*simSocket // the client's end of each connection, and then the server's end
}

func newSimNetwork(t *testing.T, seed uint64) *simNetwork {
	n := &simNetwork{random: rand.New(rand.NewPCG(seed, 0))}
	t.Cleanup(func() {
		time.Sleep(time.Minute)
		if left := n.pending.Load(); left != 0 {
			t.Errorf("leak of %d pending operations", left)
		}
		n.mu.Lock()
		defer n.mu.Unlock()
		for i, s := range n.sockets {
			if s.lane != nil && !s.closed {
				t.Errorf("leak of socket %d", i)
			}
		}
	})
	return n
}

func (n *simNetwork) intN(limit int) int {
	n.randomMu.Lock()
	defer n.randomMu.Unlock()
	return n.random.IntN(limit)
}

func (n *simNetwork) upTo(limit time.Duration) time.Duration {
	return time.Duration(n.intN(int(limit)))
}

// recent returns a socket by its age: 0 is the server's end of the last connection, and 1 is the client's end.
func (n *simNetwork) recent(age int) *simSocket {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.sockets[max(len(n.sockets)-1-age, 0)]
}

func (n *simNetwork) serverEnd() *simSocket { return n.recent(0) }
func (n *simNetwork) clientEnd() *simSocket { return n.recent(1) }

func (n *simNetwork) connect() *simSocket {
	n.mu.Lock()
	defer n.mu.Unlock()
	s := &simSocket{network: n}
	s.peer = &simSocket{network: n, peer: s}
	n.sockets = append(n.sockets, s, s.peer)
	return s
}

func (c *cluster) dialSimulated(node string) (*nbd.Upgraded, error) {
	if c.network.down.Load() {
		return nil, unix.EHOSTUNREACH
	}
	s := c.network.connect()
	u := s.peer.upgraded()
	u.Peer.Name = node
	return s.upgraded(), c.server.Accept(c.exports, u)
}

type simLane struct {
	network *simNetwork
	mu      sync.Mutex
	posts   []func() // the first is running
}

func (n *simNetwork) newLanes(count int) (lanes []lane) {
	for range max(count, 1) {
		lanes = append(lanes, &simLane{network: n})
	}
	return lanes
}

func (l *simLane) Post(fn func()) error {
	if l.network.faulty.Load() && l.network.intN(30) == 0 {
		return uring.ErrQueueFull
	}
	l.complete(fn)
	return nil
}

func (l *simLane) AddPending(n int) { l.network.pending.Add(int64(n)) }

// complete is Post without a bound.
func (l *simLane) complete(fn func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.posts = append(l.posts, fn)
	if len(l.posts) == 1 {
		go l.run()
	}
}

func (l *simLane) run() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for ; len(l.posts) > 0; l.posts = l.posts[1:] {
		fn := l.posts[0]
		l.mu.Unlock()
		fn()
		l.mu.Lock()
	}
}

func (l *simLane) attach(c net.Conn) (socket, error) {
	s := c.(simConn).socket
	s.update(func() { s.lane = l })
	return s, nil
}

func pause(l lane, d time.Duration) { post(l, func() { time.Sleep(d) }) }

type simConn struct {
	net.Conn
	socket *simSocket
}

func (c simConn) Close() error {
	s := c.socket
	s.update(func() { s.closed = s.closed || s.lane == nil })
	return nil
}

func (c simConn) DropQueued() error {
	c.socket.drops.Add(1)
	return nil
}

type simSocket struct {
	network *simNetwork
	peer    *simSocket
	lane    *simLane
	drops   atomic.Int32

	outgoing, incoming []byte
	held               bool // nothing reaches the peer, not even a reset
	moving             bool // deliver is scheduled
	closed             bool
	err                error

	into     []byte
	received func(int, error)
	sent     func(error)
}

func (s *simSocket) upgraded() *nbd.Upgraded {
	return &nbd.Upgraded{Conn: simConn{socket: s}, Secret: testSecret, Verify: func() error { return nil }}
}

func (s *simSocket) update(change func()) {
	s.network.mu.Lock()
	defer s.network.mu.Unlock()
	change()
	s.progress()
	s.peer.progress()
}

func (s *simSocket) progress() {
	if done := s.received; done != nil && (len(s.incoming) > 0 || s.err != nil) {
		n, err := copy(s.into, s.incoming), s.err
		if n > 0 { // as on Linux, data that came before a reset can be read
			err = nil
		}
		s.incoming = s.incoming[n:]
		s.received = nil
		s.lane.complete(func() { done(n, err) })
	}
	if done, err := s.sent, s.err; done != nil && (len(s.outgoing) <= simSendBuffer || err != nil) {
		s.sent = nil
		s.lane.complete(func() { done(err) })
	}
	if !s.moving && !s.held && s.peer.err == nil && (len(s.outgoing) > 0 || s.closed) {
		s.moving = true
		time.AfterFunc(s.network.upTo(200*time.Microsecond), func() { s.update(s.deliver) })
	}
}

func (s *simSocket) deliver() {
	s.moving = false
	switch n := len(s.outgoing); {
	case s.held || s.peer.err != nil:
	case n == 0:
		s.peer.err = unix.ECONNRESET
	default:
		n = min(n, 1+s.network.intN(3*n))
		s.peer.incoming = append(s.peer.incoming, s.outgoing[:n]...)
		s.outgoing = s.outgoing[n:]
	}
}

func (s *simSocket) hold(on bool) { s.update(func() { s.held = on }) }
func (s *simSocket) timeOut()     { s.update(func() { s.err = unix.ETIMEDOUT }) }

func (s *simSocket) Recv(p, _ []byte, done func(int, error)) {
	s.update(func() {
		if s.received != nil || len(p) == 0 {
			panic("violation: an invalid Recv")
		}
		s.into = p
		s.received = done
	})
}

func (s *simSocket) Send(bufs [][]byte, done func(error)) {
	var err error
	var waits bool
	s.update(func() {
		if s.sent != nil {
			panic("violation: two Sends at once")
		}
		if err = s.err; err != nil {
			return
		}
		for _, p := range bufs {
			s.outgoing = append(s.outgoing, p...)
		}
		waits = len(s.outgoing) > simSendBuffer
		if waits {
			s.sent = done
		}
	})
	if !waits {
		done(err)
	}
}

func (s *simSocket) Close(closed func()) {
	s.update(func() {
		s.closed = true
		s.err = uring.ErrClosed
		s.incoming = nil
		if !s.network.faulty.Load() {
			s.outgoing = nil
		}
	})
	s.lane.complete(closed)
}

func (s *simSocket) peerHasClosed() (closed bool) {
	s.update(func() { closed = s.err != nil })
	return closed
}
