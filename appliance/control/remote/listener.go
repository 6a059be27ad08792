package remote

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/pki"
	"lunar/appliance/config"
	"lunar/appliance/control/web"
	"lunar/appliance/internal/listen"
	"lunar/internal/clock"
)

// Deps holds the arguments of NewListener.
type Deps struct {
	Node     string // this node's name
	Log      *slog.Logger
	StateDir string
	Config   config.API
	Cluster  web.Authority
	Tokens   Authenticator
	Audit    func(api.AuditEntry)
	// Console, if set, returns a function that gives the web console's handler while the port is
	// shared, and otherwise nil.
	Console func(calls http.Handler, at net.Addr, certs *web.Certificates) (func() http.Handler, error)
}

// Listener is the port of the remote API. A fault of it never stops lunard: it is logged, reported
// by Endpoint, and retried.
type Listener struct {
	d       Deps
	conns   *connectionCount
	address atomic.Pointer[string] // never nil; empty: off

	lifecycle sync.Mutex   // serializes Start, Move and Stop
	calls     http.Handler // nil before Start and after Stop
	server    *http.Server
	stop      context.CancelFunc // nil unless started
	running   sync.WaitGroup

	mu        sync.Mutex // guards what follows
	authority *nodeAuthority
	addr      net.Addr // nil while not listening
	reason    string   // why it is not listening
	failed    bool     // the last attempt to listen or serve
}

// Settings of the listener. The files are in the state directory.
const (
	listenRetry     = 2 * time.Second
	headerTimeout   = 10 * time.Second // also bounds the TLS handshake
	idleTimeout     = time.Minute
	maxHeaderBytes  = 16 << 10
	certificateFile = "api.pem"
	authorityFile   = "api-ca.pem"
)

// NewListener returns a Listener. It starts no goroutine.
func NewListener(d Deps) *Listener {
	l := &Listener{d: d, conns: newConnectionCount(), reason: reasonOff}
	l.address.Store(new(addressAtStart(&d)))
	return l
}

// Start serves calls until Stop. It returns after the first attempt to listen.
func (l *Listener) Start(ctx context.Context, calls http.Handler) {
	l.lifecycle.Lock()
	defer l.lifecycle.Unlock()
	l.calls = calls
	_ = l.serve(ctx) // a failure is retried, and reported by Fault
}

// serve listens at the current address until halt, and returns the result of the first attempt.
func (l *Listener) serve(ctx context.Context) error {
	if l.Address() == "" {
		return nil
	}
	l.server = &http.Server{
		ReadHeaderTimeout: headerTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeaderBytes,
		HTTP2:     &http.HTTP2Config{WriteByteTimeout: stallLimit},
		ConnState: l.conns.track, ErrorLog: slog.NewLogLogger(l.d.Log.Handler(), slog.LevelDebug),
	}
	ctx, l.stop = context.WithCancel(context.WithoutCancel(ctx))
	listener, first := l.open(ctx, l.calls)
	l.setState(listener, first)
	l.running.Go(func() {
		for err := first; err != nil; {
			if clock.Sleep(ctx, listenRetry) != nil {
				return
			}
			listener, err = l.open(ctx, l.calls)
			l.setState(listener, err)
		}
		if err := l.server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			l.setState(nil, err)
		}
	})
	return first
}

// Stop closes the port and ends the calls that only read. The others may finish until ctx ends.
func (l *Listener) Stop(ctx context.Context) {
	l.lifecycle.Lock()
	defer l.lifecycle.Unlock()
	l.halt(ctx)
	l.calls = nil
}

func (l *Listener) halt(ctx context.Context) {
	if l.stop == nil {
		return
	}
	l.stop()
	if l.server.Shutdown(ctx) != nil {
		_ = l.server.Close()
	}
	l.running.Wait()
	l.stop = nil
	l.mu.Lock()
	defer l.mu.Unlock()
	l.addr = nil
	l.reason = reasonOff
	l.failed = false
}

// open listens and sets the server's handler.
func (l *Listener) open(ctx context.Context, calls http.Handler) (net.Listener, error) {
	authority, err := l.loadAuthority()
	if err != nil {
		return nil, err
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", l.Address())
	if err != nil {
		return nil, fmt.Errorf("api.address: %w", err)
	}
	certs, err := web.NewCertificates(ctx, web.CertificateOptions{
		CertFile: l.d.Config.CertFile, KeyFile: l.d.Config.KeyFile, Path: filepath.Join(l.d.StateDir, certificateFile),
		Node: l.d.Node, IPs: func() []net.IP { return listen.URLAddresses(listener.Addr()) }, Authority: authority, Log: l.d.Log,
	})
	h := newTokenHandler(ctx, &l.d, calls)
	if err == nil && l.d.Console != nil {
		h.console, err = l.d.Console(calls, listener.Addr(), certs)
	}
	if err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	l.server.Handler = h
	return tls.NewListener(listener, certs.TLS()), nil //nolint:contextcheck // each handshake has its own
}

// setState records the result of open. It logs a repeated error only once.
func (l *Listener) setState(listener net.Listener, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failed = err != nil
	switch {
	case err == nil:
		l.addr, l.reason = listener.Addr(), ""
		l.d.Log.Info("the remote API serves", "address", l.addr.String())
	case err.Error() != l.reason:
		l.addr, l.reason = nil, err.Error()
		l.d.Log.Error("the remote API does not serve", "address", l.Address(), "error", err)
	}
}

// Fault returns why the port does not listen although it is configured, or "".
func (l *Listener) Fault() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.failed {
		return ""
	}
	return l.reason
}

// OwnAuthority returns the CA that signs the port's certificates outside a cluster, or nil if it is not in use.
func (l *Listener) OwnAuthority() *x509.Certificate {
	if l.Address() == "" || l.d.Config.CertFile != "" || l.d.Cluster.CA() != nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.authority == nil {
		return nil
	}
	return l.authority.own.Cert
}

func (l *Listener) loadAuthority() (*nodeAuthority, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.authority == nil {
		own, err := loadAuthority(filepath.Join(l.d.StateDir, authorityFile), l.d.Node)
		if err != nil {
			return nil, err
		}
		l.authority = &nodeAuthority{node: l.d.Node, cluster: l.d.Cluster, own: own}
	}
	return l.authority, nil
}

// pinned returns the certificate that clients should pin.
func (l *Listener) pinned() (*x509.Certificate, error) {
	if l.d.Config.CertFile != "" {
		return firstCertificate(l.d.Config.CertFile)
	}
	authority, err := l.loadAuthority()
	if err != nil {
		return nil, err
	}
	return authority.CA(), nil
}

// Endpoint implements server.Endpoint. The certificate is known even while the port is off.
func (l *Listener) Endpoint(context.Context) (api.Endpoint, error) {
	cert, err := l.pinned()
	if err != nil {
		return api.Endpoint{}, api.Errorf(api.Failed, "the remote API has no certificate: %v", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	out := api.Endpoint{Reason: l.reason, Fingerprint: api.Fingerprint(cert), Certificate: string(pki.CertPEM(cert))}
	if at, ok := l.addr.(*net.TCPAddr); ok {
		if out.Server = "https://" + at.String(); at.IP.IsUnspecified() {
			out.Server = fmt.Sprintf("https://%s:%d", l.d.Node, at.Port)
		}
	}
	return out, nil
}
