package gateproc

import (
	"bytes"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"lunar/datapath/gate/link"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
	"lunar/internal/eventually"
)

// tap forwards connections to a node, and keeps what crosses them.
type tap struct {
	address netip.AddrPort
	mu      sync.Mutex
	seen    []byte
	conns   []net.Conn
}

func newTap(t *testing.T, to netip.AddrPort) *tap {
	l, address := listen(t)
	p := &tap{address: address}
	t.Cleanup(func() { l.Close() })
	go func() {
		for near, err := l.Accept(); err == nil; near, err = l.Accept() {
			far, err := net.Dial("tcp", to.String())
			if err != nil {
				near.Close()
				continue
			}
			p.mu.Lock()
			p.conns = append(p.conns, near)
			p.mu.Unlock()
			go p.forward(near, far)
			go p.forward(far, near)
		}
	}()
	return p
}

func (p *tap) forward(from, to net.Conn) {
	io.Copy(to, io.TeeReader(from, p))
	to.Close()
}

func (p *tap) Write(data []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.seen = append(p.seen, data...)
	return len(data), nil
}

func twoNodes(t *testing.T) (ca *authority, a, b *node) {
	t.Parallel()
	ca = newAuthority(t)
	a, b = startNode(t, ca, "a"), startNode(t, ca, "b")
	return ca, a, b
}

func TestRemoteCopyIsEncryptedAndReconnected(t *testing.T) {
	_, a, b := twoNodes(t)
	path := b.serveFile()
	wire := newTap(t, b.address)
	m := newMirror(a, term)
	m.format(Target{"b", "b", "copy-b", wire.address}, 0)
	k := m.attachPair("b")
	const secret = "a guest's secret"
	data := bytes.Repeat([]byte(secret), block)
	k.do(link.Write, data) // it has no bit, so it waits for the mark
	m.wantRecord(true, "b")

	wire.mu.Lock()
	wire.conns[0].Close()
	wire.mu.Unlock()
	got := make([]byte, len(data))
	k.do(link.Read, got)
	f, err := os.Open(path)
	must(t, err)
	defer f.Close()
	stored, err := io.ReadAll(io.LimitReader(f, int64(len(data))))
	if err != nil || !bytes.Equal(got, data) || !bytes.Equal(stored, data) {
		t.Error("the copy has other data:", err)
	}
	wire.mu.Lock()
	defer wire.mu.Unlock()
	if len(wire.seen) < 2*len(data) {
		t.Errorf("only %d bytes have crossed the network", len(wire.seen))
	}
	for _, plain := range []string{secret, "copy-b", "LUNARCPY"} {
		if bytes.Contains(wire.seen, []byte(plain)) {
			t.Errorf("%q has crossed the network", plain)
		}
	}
}

func TestWrongCertificatesAreRefused(t *testing.T) {
	ca, a, b := twoNodes(t)
	b.serveFile()
	m := newMirror(a, term)
	wantError(t, m.try(Target{"c", "c", "copy-b", b.address}), "issued to node b instead of c")
	for n, complaint := range map[*node]string{a: "bad certificate", b: "the certificate is refused"} {
		good := n.credentials
		foreign := newAuthority(t).issue(t, n.name)
		foreign.CA = good.CA
		for _, wrong := range []Credentials{foreign, ca.issueFor(t, n.name, x509.ExtKeyUsageServerAuth)} {
			n.present(wrong)
			// A reset can overtake the alert that tells a client why it is refused.
			eventually.True(t, complaint, func() bool {
				err := m.try(b.target())
				if err == nil {
					t.Fatalf("the wrong certificate of %s was accepted", n.name)
				}
				return strings.Contains(err.Error(), complaint)
			})
		}
		n.present(good)
		must(t, m.try(b.target()))
	}
	wantError(t, a.Serve(t.Context(), Network{Credentials: b.credentials}), "issued to node b instead of a")
	wantError(t, a.Serve(t.Context(), Network{}), "certificate")
	must(t, m.try(b.target()))
}

func TestDatabaseDecidesOnTermAndCaller(t *testing.T) {
	_, a, b := twoNodes(t)
	a.serveFile()
	b.serveFile()
	for want, err := range map[link.Reason]error{
		link.StaleTerm:   newMirror(a, term-1).try(b.target()),
		link.WrongCaller: newMirror(b, term).try(a.target()),
		link.UnknownCopy: newMirror(a, term).try(Target{"b", "b", "other", b.address}),
	} {
		if refusal, ok := errors.AsType[*link.Refusal](err); !ok || refusal.Reason != want {
			t.Errorf("got %v, want reason %d", err, want)
		}
	}
}

func TestEvictionEndsSessionsButRenewalDoesNot(t *testing.T) {
	ca, a, b := twoNodes(t)
	b.serveFile()
	for _, pair := range [][2]*node{{a, b}, {b, a}} {
		member, evicted := pair[0], pair[1]
		m := newMirror(a, term)
		m.format(b.target(), 0)
		k := m.attachPair("b")
		member.revoke(evicted)
		m.awaitGate("b", machine.Retrying)
		if newMirror(a, term).try(b.target()) == nil {
			t.Errorf("%s has a session with the evicted node", member.name)
		}

		evicted.present(ca.issue(t, evicted.name))
		k.do(link.Read, make([]byte, block))
		must(t, m.Close(t.Context()))
	}
	m := newMirror(a, term)
	m.format(b.target(), 0)
	a.present(ca.issue(t, "a"))
	old := b.target()
	b.address = netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), b.address.Port())
	b.present(ca.issue(t, "b"))
	_, err := md.ReadSuperblock(m.Disk(t.Context(), "b"), diskSize) // a gate without a leg does not replace its session
	must(t, err)
	wantError(t, newMirror(a, term).try(old), "connection refused")
	must(t, newMirror(a, term).try(b.target()))
}

func TestSilentConnectionsKeepNobodyOut(t *testing.T) {
	_, a, b := twoNodes(t)
	b.serveFile()
	var silent []net.Conn
	for range maxHandshakes {
		conn, err := net.Dial("tcp", b.address.String())
		must(t, err)
		defer conn.Close()
		silent = append(silent, conn)
	}
	must(t, newMirror(a, term).try(b.target()))
	must(t, silent[0].SetDeadline(time.Now().Add(handshakeTimeout/2)))
	if _, err := silent[0].Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Error("the oldest connection is still open:", err)
	}
}
