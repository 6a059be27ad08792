package nbd_test

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"log/slog"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"lunar/datapath/wire/nbd"
	"lunar/internal/memnet"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var ctx = context.Background()

// memoryExport is an export in memory.
type memoryExport struct {
	mu   sync.RWMutex
	data []byte
	info nbd.Info
	fail atomic.Pointer[error] // what every call returns
	// called first, with the method's name
	before  atomic.Pointer[func(context.Context, string) error]
	running atomic.Int32
	flushes atomic.Int32
	fua     atomic.Int32
	closed  atomic.Int32
}

func newMemoryExport(size int) *memoryExport { return &memoryExport{data: make([]byte, size)} }

func (m *memoryExport) begin(ctx context.Context, method string) error {
	m.running.Add(1)
	defer m.running.Add(-1)
	if f := m.before.Load(); f != nil {
		if err := (*f)(ctx, method); err != nil {
			return err
		}
	}
	if err := m.fail.Load(); err != nil {
		return *err
	}
	return nil
}

func (m *memoryExport) Size() int64    { m.mu.RLock(); defer m.mu.RUnlock(); return int64(len(m.data)) }
func (m *memoryExport) Info() nbd.Info { return m.info }
func (m *memoryExport) Close() error   { m.closed.Add(1); return nil }

func (m *memoryExport) Read(ctx context.Context, p []byte, off int64) error {
	if err := m.begin(ctx, "read"); err != nil {
		return err
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	copy(p, m.data[off:])
	return nil
}

func (m *memoryExport) Write(ctx context.Context, p []byte, off int64, fua bool) error {
	if err := m.begin(ctx, "write"); err != nil {
		return err
	}
	if fua {
		m.fua.Add(1)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	copy(m.data[off:], p)
	return nil
}

func (m *memoryExport) Flush(ctx context.Context) error {
	m.flushes.Add(1)
	return m.begin(ctx, "flush")
}

func (m *memoryExport) Trim(ctx context.Context, off, n int64) error {
	return m.WriteZeroes(ctx, off, n, nbd.ZeroOptions{})
}

func (m *memoryExport) WriteZeroes(ctx context.Context, off, n int64, o nbd.ZeroOptions) error {
	if err := m.begin(ctx, "zero"); err != nil {
		return err
	}
	if o.Fast && o.NoHole {
		return unix.EOPNOTSUPP
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	clear(m.data[off : off+n])
	return nil
}

func (m *memoryExport) Status(ctx context.Context, off, n int64, each func(nbd.Extent) bool) error {
	if err := m.begin(ctx, "status"); err != nil {
		return err
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	const unit = 64 << 10
	for end := off + n; off < end; {
		k := min(unit-off%unit, end-off)
		zero := len(bytes.Trim(m.data[off:off+k], "\x00")) == 0
		if !each(nbd.Extent{Len: k, Hole: zero, Zero: zero}) {
			break
		}
		off += k
	}
	return nil
}

// testServer is a running server.
type testServer struct {
	*nbd.Server
	addr string
}

func serve(t testing.TB, o nbd.Options) *testServer {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return serveOn(t, l, o)
}

// serveInMemory is serve for a test on a fake clock.
func serveInMemory(t testing.TB, o nbd.Options) *testServer {
	t.Helper()
	return serveOn(t, memnet.Listen(), o)
}

func runOnFakeClock(t *testing.T, name string, test func(*testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

func serveOn(t testing.TB, l net.Listener, o nbd.Options) *testServer {
	t.Helper()
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	s, err := nbd.NewServer(o)
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- s.Serve(l) }()
	t.Cleanup(func() {
		c, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		s.Stop(c)
		if err := <-done; !errors.Is(err, nbd.ErrStopped) {
			t.Error("Serve:", err)
		}
	})
	return &testServer{s, l.Addr().String()}
}

// openAlways returns an Options.Open that opens m for any name.
func openAlways(m *memoryExport) func(context.Context, string, nbd.Peer) (nbd.Export, error) {
	return func(context.Context, string, nbd.Peer) (nbd.Export, error) { return m, nil }
}

// dial returns a client of an export at a TCP address or one in memory.
func dial(t testing.TB, addr, export string) *nbd.Client {
	connect := memnet.Or(new(net.Dialer).DialContext)
	c := nbd.NewClient(func(ctx context.Context) (net.Conn, error) { return connect(ctx, "tcp", addr) }, export)
	t.Cleanup(func() { c.Close() })
	return c
}

func pattern(n int, seed byte) []byte {
	p := make([]byte, n)
	for i := range p {
		p[i] = byte(i*7) ^ byte(i>>8) ^ seed
	}
	return p
}

// pki makes a CA with a certificate for each name, below dir: ca.pem, NAME-cert.pem, NAME-key.pem,
// and folders with the names that QEMU and libnbd want.
type pki struct {
	dir string
	t   testing.TB
}

func newPKI(t testing.TB) *pki {
	t.Helper()
	p := &pki{dir: t.TempDir(), t: t}
	key, ca := p.key(), &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "test CA"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour), IsCA: true,
		BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign}
	p.sign("ca", ca, ca, key, key)
	for i, name := range []string{"server", "client", "node1"} {
		own := p.key()
		p.sign(name, &x509.Certificate{SerialNumber: big.NewInt(int64(2 + i)),
			Subject: pkix.Name{CommonName: name}, NotBefore: ca.NotBefore, NotAfter: ca.NotAfter,
			KeyUsage:    x509.KeyUsageDigitalSignature,
			ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
			DNSNames:    []string{"localhost"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}, ca, own, key)
	}
	return p
}

func (p *pki) key() *ecdsa.PrivateKey {
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		p.t.Fatal(err)
	}
	return k
}

func (p *pki) sign(name string, c, ca *x509.Certificate, key, caKey *ecdsa.PrivateKey) {
	der, err := x509.CreateCertificate(rand.Reader, c, ca, &key.PublicKey, caKey)
	if err != nil {
		p.t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		p.t.Fatal(err)
	}
	certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
	for file, b := range map[string][]byte{name + "-cert.pem": certPEM, name + "-key.pem": keyPEM} {
		if err := os.WriteFile(filepath.Join(p.dir, file), b, 0o600); err != nil {
			p.t.Fatal(err)
		}
	}
	_ = os.Link(filepath.Join(p.dir, "ca-cert.pem"), filepath.Join(p.dir, "ca.pem"))
}

func (p *pki) config(name string) *tls.Config {
	cert, err := tls.LoadX509KeyPair(filepath.Join(p.dir, name+"-cert.pem"), filepath.Join(p.dir, name+"-key.pem"))
	if err != nil {
		p.t.Fatal(err)
	}
	ca, err := os.ReadFile(filepath.Join(p.dir, "ca-cert.pem"))
	if err != nil {
		p.t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(ca)
	return &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert,
		ServerName: "127.0.0.1", MinVersion: tls.VersionTLS12}
}
