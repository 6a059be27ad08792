package gateproc

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/gate/link"
	"lunar/datapath/wire/nbd"
)

// Port is the TCP port on which gate processes listen at cluster.address.
const Port = 3348

const (
	// maxHandshakes bounds the accepted connections that have not authenticated yet. It allows for a successor that
	// opens the copies of all volumes at once.
	maxHandshakes    = maxCopies
	handshakeTimeout = 10 * time.Second
	// maxAccepted bounds those that have: a session for each copy, and its successor.
	maxAccepted = 2 * maxCopies
	// acceptPause follows a failure to accept, such as a lack of descriptors.
	acceptPause = 100 * time.Millisecond
)

// Network describes how the process meets other nodes.
type Network struct {
	// Addresses are listened on. They need not be assigned to an interface yet.
	Addresses   []netip.AddrPort
	Credentials Credentials
}

type admitFunc func(ctx context.Context, h link.Hello, caller string) (link.Session, error)

// network has the connections with other nodes.
type network struct {
	admit    admitFunc
	accepted semaphore

	mu         sync.Mutex // guards what follows
	identity   *identity  // nil until configure
	listeners  map[netip.AddrPort]net.Listener
	handshakes []net.Conn                     // of accepted connections, the oldest first
	peers      map[net.Conn]*x509.Certificate // of all authenticated connections
}

func newNetwork(admit admitFunc) *network {
	return &network{
		admit: admit, accepted: make(semaphore, maxAccepted),
		listeners: map[netip.AddrPort]net.Listener{}, peers: map[net.Conn]*x509.Certificate{},
	}
}

func (n *network) configure(ctx context.Context, to Network, node string) error {
	fresh, err := newIdentity(to.Credentials, node)
	if err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.identity = fresh
	for conn, peer := range n.peers {
		if fresh.peers.CheckRevocation(peer) != nil {
			_ = conn.Close()
		}
	}
	for address, l := range n.listeners {
		if !slices.Contains(to.Addresses, address) {
			_ = l.Close()
			delete(n.listeners, address)
		}
	}
	var failures []error
	for _, address := range to.Addresses {
		if n.listeners[address] == nil {
			failures = append(failures, n.listen(context.WithoutCancel(ctx), address))
		}
	}
	return errors.Join(failures...)
}

func (n *network) listen(ctx context.Context, address netip.AddrPort) error {
	if !address.IsValid() || address.Port() == 0 {
		return fmt.Errorf("cannot listen for sessions on %s: it is not an address with a port", address)
	}
	config := net.ListenConfig{Control: bindFreely}
	config.SetMultipathTCP(false)
	l, err := config.Listen(ctx, "tcp", address.String())
	if err != nil {
		return err
	}
	n.listeners[address] = l
	go n.accept(ctx, l)
	return nil
}

// bindFreely allows an address that netft has yet to assign. The option of IPv4 applies to IPv6 too.
func bindFreely(_, _ string, raw syscall.RawConn) error {
	var result error
	err := raw.Control(func(fd uintptr) { result = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1) })
	if err != nil {
		return err
	}
	return result
}

func (n *network) accept(ctx context.Context, l net.Listener) {
	for {
		conn, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			slog.Warn("cannot accept a session", "error", err)
			time.Sleep(acceptPause)
			continue
		}
		config := n.beginHandshake(conn)
		go func() {
			defer n.hangUp(conn)
			err := n.serve(ctx, conn, config)
			slog.Info("a connection to the copy servers has ended", "peer", conn.RemoteAddr(), "reason", err)
		}()
	}
}

// beginHandshake makes room by closing the oldest connection. If it refused the newest, a few silent connections could
// keep all nodes out.
func (n *network) beginHandshake(conn net.Conn) *tls.Config {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.handshakes) == maxHandshakes {
		_ = n.handshakes[0].Close()
		n.handshakes = slices.Delete(n.handshakes, 0, 1)
	}
	n.handshakes = append(n.handshakes, conn)
	return n.identity.config("")
}

func (n *network) serve(ctx context.Context, conn net.Conn, config *tls.Config) error {
	secure := tls.Server(nbd.Coalesce(conn), config)
	caller, err := n.authenticate(ctx, conn, secure)
	if err != nil {
		return err
	}
	select {
	case n.accepted <- struct{}{}:
		defer n.accepted.release()
	default:
		return fmt.Errorf("%d connections are open already", maxAccepted)
	}
	return link.Serve(ctx, secure, func(ctx context.Context, h link.Hello) (link.Session, error) {
		return n.admit(ctx, h, caller)
	})
}

// authenticate returns the name of the other node. It checks the revocation again, which may have come meanwhile.
func (n *network) authenticate(ctx context.Context, conn net.Conn, secure *tls.Conn) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	err := secure.HandshakeContext(ctx)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.handshakes = slices.DeleteFunc(n.handshakes, func(c net.Conn) bool { return c == conn })
	if err != nil {
		return "", err
	}
	peer := secure.ConnectionState().PeerCertificates[0]
	n.peers[conn] = peer
	return peer.Subject.CommonName, n.identity.peers.CheckRevocation(peer)
}

func (n *network) hangUp(conn net.Conn) {
	_ = conn.Close()
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.peers, conn)
}

// dial opens a session with another node's copy.
func (n *network) dial(ctx context.Context, t Target, h link.Hello) (link.Session, error) {
	n.mu.Lock()
	own := n.identity
	n.mu.Unlock()
	if own == nil {
		return nil, fmt.Errorf("cannot reach node %s: this node has no certificate", t.Node)
	}
	if t.Node == "" || !t.Address.IsValid() {
		return nil, fmt.Errorf("copy %s needs a node and an address", t.Copy)
	}
	dialer := net.Dialer{Timeout: handshakeTimeout}
	conn, err := dialer.DialContext(ctx, "tcp", t.Address.String())
	if err != nil {
		return nil, fmt.Errorf("node %s: %w", t.Node, err)
	}
	nbd.Discard(conn) // or the kernel would go on sending the writes of a killed process
	s, err := n.connect(ctx, conn, own.config(t.Node), h)
	if err != nil {
		n.hangUp(conn)
		return nil, fmt.Errorf("node %s at %s: %w", t.Node, t.Address, err)
	}
	go func() {
		<-s.Done()
		n.hangUp(conn)
	}()
	return s, nil
}

func (n *network) connect(ctx context.Context, conn net.Conn, config *tls.Config, h link.Hello) (link.Session, error) {
	secure := tls.Client(nbd.Coalesce(conn), config)
	if _, err := n.authenticate(ctx, conn, secure); err != nil {
		return nil, err
	}
	return link.Connect(ctx, secure, h)
}
