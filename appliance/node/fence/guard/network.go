package guard

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Limits of the service for other nodes.
const (
	maxCallers      = 16               // connections at a time; more are closed
	requestLimit    = 2 * time.Second  // for a handshake and the line
	proveLimit      = 60 * time.Second // for the answer
	bindPause       = 20 * time.Millisecond
	bindLogFactor   = 10 // failures are logged at try 1, 10, 100 …
	replyWriteLimit = time.Second
)

// peerServer serves other nodes. Its goroutines end with the process.
type peerServer struct {
	s        *server
	log      *slog.Logger
	identity atomic.Pointer[tlsIdentity]
	slots    chan struct{} // one token per open connection

	mu      sync.Mutex // guards earlier
	earlier peerReply  // the incarnations that the previous guard proved ended
}

// servePeers starts to serve other nodes, or replaces the credentials.
func (s *server) servePeers(c *Credentials) error {
	if c == nil {
		return errors.New("no credentials came with the request")
	}
	id, err := c.identity()
	if err != nil {
		return err
	}
	if s.peers == nil {
		n := &peerServer{s: s, log: s.log, slots: make(chan struct{}, maxCallers)}
		n.identity.Store(id)
		s.peers = n
		go n.run(id.address)
		return nil
	}
	if was := s.peers.identity.Load(); was.address != id.address || was.name != id.name {
		return fmt.Errorf("the guard is already listening as %s on %s", was.name, was.address)
	}
	s.peers.identity.Store(id)
	return nil
}

func (n *peerServer) run(address string) {
	l := n.bind(address)
	n.log.Info("the guard is listening for other nodes", "address", address)
	for {
		c, err := l.Accept()
		if err != nil {
			time.Sleep(bindPause) // out of descriptors or memory, for a moment
			continue
		}
		select {
		case n.slots <- struct{}{}:
			go func() {
				defer func() { <-n.slots }()
				n.serveConn(c)
			}()
		default:
			_ = c.Close()
		}
	}
}

// bind retries until it can listen. The previous guard of this node may hold the port. That guard
// yields it once its daemon's writes have ended, and at the latest after Options.Linger.
func (n *peerServer) bind(address string) net.Listener {
	for try, nextLog := 1, 1; ; try++ {
		l, err := net.Listen("tcp", address)
		if err == nil {
			return l
		}
		if errors.Is(err, unix.EADDRINUSE) {
			err = errors.Join(err, n.takeOver(address))
		}
		if try == nextLog {
			n.log.Warn("the guard cannot listen for other nodes yet", "address", address, "error", err)
			nextLog *= bindLogFactor
		}
		time.Sleep(bindPause)
	}
}

// takeOver asks the previous guard for the port and stores its reply. It fails until this guard's
// daemon has an incarnation, which is needed to distinguish the two daemons' incarnations.
func (n *peerServer) takeOver(address string) error {
	if first, _ := n.s.shared.incarnations(); first == 0 {
		return errors.New("the daemon has no session yet")
	}
	ctx, cancel := context.WithTimeout(context.Background(), proveLimit)
	defer cancel()
	a, err := callPeer(ctx, address, n.identity.Load().clientTLS(), peerRequest{verb: verbYield})
	if err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.earlier = a
	return nil
}

// inherited returns the previous guard's reply and whether it covers the incarnation. It never
// covers those from first on, which belong to this guard's daemon: a restored database reuses
// numbers.
func (n *peerServer) inherited(incarnation, first uint64) (peerReply, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	a := n.earlier
	if a.latest == 0 || first == 0 {
		return a, false
	}
	a.latest = min(a.latest, first-1)
	return a, a.first <= incarnation && incarnation <= a.latest
}

// serveConn serves the single request of a connection.
func (n *peerServer) serveConn(plain net.Conn) {
	id := n.identity.Load()
	c := tls.Server(plain, id.serverTLS())
	defer func() { _ = c.Close() }()
	_ = c.SetDeadline(time.Now().Add(requestLimit))
	line, err := readLine(c)
	if err != nil {
		n.log.Warn("cannot read a request to the guard", "from", c.RemoteAddr().String(), "error", err)
		return
	}
	o, err := parsePeerRequest(line)
	if err != nil {
		_, _ = c.Write([]byte(peerReply{detail: err.Error()}.line()))
		return
	}
	_ = c.SetDeadline(time.Now().Add(proveLimit + replyWriteLimit))
	ctx, cancel := context.WithTimeout(context.Background(), proveLimit)
	defer cancel()
	left := make(chan struct{})
	go func() { // the peer sends nothing more, so this ends when either side closes
		defer close(left)
		_, _ = c.Read(make([]byte, 1))
		cancel()
	}()
	a := n.s.handlePeer(ctx, o, c.ConnectionState().PeerCertificates[0].Subject.CommonName)
	_ = c.SetWriteDeadline(time.Now().Add(replyWriteLimit))
	_, err = c.Write([]byte(a.line()))
	_ = c.Close()
	<-left
	n.log.Warn("answered another node's request",
		"from", c.RemoteAddr().String(), "order", o.verb, "incarnation", o.incarnation,
		"answer", a.line(), "error", errorText(err))
	if o.verb == verbYield && a.latest != 0 {
		n.s.yield.Do(func() { close(n.s.yielded) })
	}
}

// lingerForPeers keeps serving other nodes after the daemon's end, until a later guard of this node
// takes over, Options.Linger has passed, or SIGTERM arrives.
func (s *server) lingerForPeers() {
	sigterm := make(chan os.Signal, 1)
	signal.Notify(sigterm, syscall.SIGTERM)
	done := s.idle // even if no peer can ask
	if _, latest := s.shared.incarnations(); s.peers != nil && latest != 0 {
		done = s.yielded
		go s.proveEarly()
		s.log.Info("the guard keeps running to answer other nodes", "for", s.linger)
	}
	select {
	case <-sigterm:
	case <-done:
	case <-time.After(s.linger):
	}
}

// proveEarly obtains the proof before any peer asks, since the next daemon of this node may soon
// mount the device.
func (s *server) proveEarly() {
	ctx, cancel := context.WithTimeout(context.Background(), proveLimit)
	defer cancel()
	s.log.Info("checked whether the devices are still in use", "error", errorText(s.prove(ctx)))
}
