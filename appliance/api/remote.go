package api

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"
)

// Remote says how to reach a cluster's API over the network.
type Remote struct {
	// Servers are nodes of one cluster, each as https://HOST:PORT. The client stays with one until
	// it fails. A call goes to the next one only if it was certainly not executed.
	Servers []string
	Token   string
	// Fingerprint is the one that `lunarctl token create` prints, or several with commas between.
	// If it is empty, the system's certificate authorities are trusted instead.
	Fingerprint string
}

// TryAnotherHeader marks the refusal of a node that cannot check tokens at present. The call was
// not executed.
const TryAnotherHeader = "Lunar-Try-Another"

// Limits of a remote client's connections.
const (
	connectTimeout     = 10 * time.Second // to one server, with the TLS handshake
	idleTimeout        = 30 * time.Second // shorter than a node's, so that the client closes first
	keepAliveInterval  = 5 * time.Second
	maxIdleConnections = 16
)

// NewRemoteClient makes a client for the remote API. It connects with the first call.
func NewRemoteClient(r Remote) (*Client, error) {
	pins, err := parseFingerprints(r.Fingerprint)
	if err != nil {
		return nil, err
	}
	t := &remoteTransport{token: strings.TrimSpace(r.Token), pins: pins}
	for _, server := range r.Servers {
		host, err := parseServer(server)
		if err != nil {
			return nil, err
		}
		t.hosts = append(t.hosts, host)
	}
	switch {
	case len(t.hosts) == 0:
		return nil, Errorf(Invalid, "no server is specified").WithHint("use https://HOST:PORT")
	case t.token == "" || strings.ContainsFunc(t.token, func(c rune) bool { return c <= ' ' || c > '~' }):
		return nil, Errorf(Invalid, "the token is empty, or more than one word").
			WithHint("specify only the word that begins with %s", TokenPrefix)
	}
	t.Transport = &http.Transport{
		DialTLSContext: t.connect, IdleConnTimeout: idleTimeout, MaxIdleConnsPerHost: maxIdleConnections, DisableCompression: true,
	}
	stay := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return newClient(requestSender{
		socket: strings.Join(t.hosts, ", "), remote: true, http: http.Client{Transport: t, CheckRedirect: stay},
	}), nil
}

// parseServer returns the HOST:PORT of a server's URL, whose scheme may be left out.
func parseServer(server string) (string, error) {
	server = strings.TrimSpace(server)
	if !strings.Contains(server, "://") {
		server = "https://" + server
	}
	u, err := url.Parse(server)
	if err != nil || u.Scheme != "https" || u.Hostname() == "" || u.User != nil || strings.Trim(u.RequestURI(), "/") != "" {
		return "", Errorf(Invalid, "%q is not a valid server address", server).WithHint("write it as https://HOST:PORT")
	}
	return u.Host, nil
}

// remoteTransport adds the token to each request and chooses its server.
type remoteTransport struct {
	*http.Transport
	token   string
	pins    certificatePins
	hosts   []string
	current atomic.Int64 // index in hosts
}

// connectError is a failure before any byte of a request was sent.
type connectError struct{ error }

func (e connectError) Unwrap() error { return e.error }

func (t *remoteTransport) connect(ctx context.Context, network, address string) (net.Conn, error) {
	host, _, _ := net.SplitHostPort(address)
	keepAlive := net.KeepAliveConfig{Enable: true, Idle: keepAliveInterval, Interval: keepAliveInterval}
	d := tls.Dialer{NetDialer: &net.Dialer{Timeout: connectTimeout, KeepAliveConfig: keepAlive}, Config: t.pins.tlsConfig(host)}
	conn, err := d.DialContext(ctx, network, address)
	if err != nil {
		return nil, connectError{err}
	}
	return conn, nil
}

// RoundTrip implements http.RoundTripper.
func (t *remoteTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	first, n := t.current.Load(), int64(len(t.hosts))
	for i := first; ; i++ {
		resp, err := t.send(r, t.hosts[i%n])
		if err == nil && resp.Header.Get(TryAnotherHeader) == "" || errors.Is(err, context.Canceled) {
			return resp, err
		}
		t.current.CompareAndSwap(i%n, (i+1)%n)
		repeatable := (err == nil || errors.As(err, new(connectError))) && (r.Body == nil || r.GetBody != nil)
		if !repeatable || i == first+n-1 {
			return resp, err
		}
		if err == nil {
			_ = resp.Body.Close()
		}
	}
}

func (t *remoteTransport) send(r *http.Request, host string) (_ *http.Response, err error) {
	r = r.Clone(r.Context())
	r.URL.Scheme, r.URL.Host, r.Host = "https", host, host
	r.Header.Set("Authorization", "Bearer "+t.token)
	if r.GetBody != nil {
		if r.Body, err = r.GetBody(); err != nil {
			return nil, fmt.Errorf("api: %w", err)
		}
	}
	return t.Transport.RoundTrip(r)
}

// remoteHint returns the advice for a failure to reach a server.
func remoteHint(err error) string {
	if errors.Is(err, errNotPinned) || errors.As(err, new(*tls.CertificateVerificationError)) {
		return "specify the fingerprint that `lunarctl token endpoint` prints on a node; `cluster init` and " +
			"`cluster join` change it"
	}
	return "is lunard running there, with api.address in its configuration?"
}
