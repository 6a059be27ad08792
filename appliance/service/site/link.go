package site

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"sync/atomic"
	"syscall"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/internal/oldwording"
	"lunar/appliance/internal/terminal"
)

// Limits of a Link.
const (
	dialLimit   = 15 * time.Second // for TCP, and again for TLS
	clientIdle  = 2 * time.Minute
	maxIdle     = 64       // connections
	writeBuffer = 64 << 10 // bytes
	maxRefusal  = 64 << 10 // bytes of its JSON
	maxFarText  = 2000     // characters of a site's message that are passed on
)

// Link leads to one node of a site. It is safe for concurrent use, and must be closed.
type Link struct {
	site, fingerprint string
	address           string
	node              string // empty until it has answered
	fixed             bool   // the address is from this site's administrator
	large             largeRoutes

	table     *connectionTable // nil for a cluster that is no site yet
	transport *http.Transport
	reached   atomic.Pointer[string] // IP:PORT of the first connection, since a name may stand for several nodes
	closed    atomic.Bool
}

func newLink(id *clusterIdentity, to *farSite, address string) *Link {
	l := &Link{
		site: to.name, fingerprint: to.fingerprint, address: address, fixed: to.fixed, large: to.large, table: to.table,
	}
	l.transport = &http.Transport{
		DialContext: l.dial, TLSClientConfig: id.clientTLS(to.fingerprint), TLSHandshakeTimeout: dialLimit,
		MaxIdleConnsPerHost: maxIdle, IdleConnTimeout: clientIdle, DisableCompression: true,
		WriteBufferSize: writeBuffer, MaxResponseHeaderBytes: maxHeaderBytes,
	}
	return l
}

func (l *Link) dial(ctx context.Context, network, address string) (net.Conn, error) {
	if reached := l.reached.Load(); reached != nil {
		address = *reached
	}
	dialer := net.Dialer{Timeout: dialLimit, Control: l.prepareSocket, KeepAliveConfig: keepAlive}
	conn, err := dialer.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	l.reached.CompareAndSwap(nil, new(conn.RemoteAddr().String()))
	if l.table == nil {
		return conn, nil
	}
	return l.table.addDialed(conn, l)
}

var errLocalName = errors.New("the name resolves to a loopback or link-local address")

// prepareSocket keeps a name that a site has told from leading where an address that it tells may not.
func (l *Link) prepareSocket(network, address string, socket syscall.RawConn) error {
	if _, err := netip.ParseAddrPort(l.address); err != nil && !l.fixed {
		if at, _ := netip.ParseAddrPort(address); !at.Addr().Unmap().IsGlobalUnicast() {
			return errLocalName
		}
	}
	return tuneSocket(network, address, socket)
}

// Node returns the name of the node that gets all requests.
func (l *Link) Node() string { return l.node }

// URL returns the address of a route, for Client.
func (l *Link) URL(path string) string { return "https://" + l.address + path }

// Client returns a client for the site's routes. It follows no redirect and has no time limit of its own.
func (l *Link) Client() *http.Client {
	return &http.Client{
		Transport:     linkTransport{l},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// CloseIdle closes the connections that are not in use. A site may have only so many to a node.
func (l *Link) CloseIdle() { l.transport.CloseIdleConnections() }

// Close closes the link's connections, also those that are in use.
func (l *Link) Close() {
	l.closed.Store(true)
	l.transport.CloseIdleConnections()
	if l.table != nil {
		l.table.closeDialed(l)
	}
}

// linkTransport adds the headers of the protocol.
type linkTransport struct{ link *Link }

// RoundTrip implements http.RoundTripper.
func (t linkTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set(protocolHeader, protocolVersion)
	r.Header.Set(nodeHeader, t.link.node)
	return t.link.transport.RoundTrip(r)
}

// Call sends in as JSON to a route of HandleCall, and decodes the answer.
func Call[Out any](ctx context.Context, l *Link, path string, in any) (out Out, err error) {
	body, err := json.Marshal(in)
	if err != nil {
		return out, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, l.URL(path), bytes.NewReader(body))
	if err == nil {
		err = checkLength(r, l.large.limit(path))
	}
	if err != nil {
		return out, err
	}
	resp, err := l.Client().Do(hearProgress(r))
	if err != nil {
		return out, l.broken(err)
	}
	defer func() { _ = resp.Body.Close() }()
	if err := l.Refusal(resp); err != nil {
		return out, err
	}
	if _, err := decodeMessage(resp.Body, l.large.limit(path), &out); err != nil {
		return out, l.broken(err)
	}
	return out, nil
}

// linkError is the failure of a call. It is an *api.Error, and keeps its cause.
type linkError struct {
	public *api.Error
	cause  error // nil: the site has refused

}

func (e *linkError) Error() string { return e.public.Error() }

func (e *linkError) Unwrap() []error {
	if e.cause == nil {
		return []error{e.public}
	}
	return []error{e.public, e.cause}
}

// IsRefusal reports whether err is a site's answer. After any other error of a call it is unknown whether that ran.
func IsRefusal(err error) bool {
	failure, ok := errors.AsType[*linkError](err)
	return ok && failure.cause == nil
}

func (l *Link) broken(err error) error {
	if wrapped, ok := errors.AsType[*url.Error](err); ok {
		err = wrapped.Err
	}
	return &linkError{public: api.Errorf(api.Unavailable, "site %s: %s", l.site, farText(err.Error())), cause: err}
}

// Refusal returns nil for a response that reports success. Otherwise it reads the body and returns the site's error.
func (l *Link) Refusal(resp *http.Response) error {
	if resp.StatusCode/100 == 2 {
		return nil
	}
	data, err := io.ReadAll(io.LimitReader(resp.Body, maxRefusal))
	if err != nil {
		return l.broken(err)
	}
	return &linkError{public: parseRefusal(l.site, resp.StatusCode, data)}
}

// parseRefusal makes a site's error fit to be shown here.
func parseRefusal(site string, status int, data []byte) *api.Error {
	var far api.Error
	if json.Unmarshal(data, &far) != nil || far.Message == "" {
		if status == http.StatusNotFound {
			return api.Errorf(api.Refused, "site %s does not support the request", site).WithHint("upgrade it")
		}
		return api.Errorf(api.Failed, "site %s answers with status %d", site, status)
	}
	oldwording.CompleteError(&far) // Until 0.10: 0.8 sends no reason.
	out := api.Errorf(far.Code, "site %s: %s", site, farText(far.Message))
	out.Reason = api.ErrorReason(farText(string(far.Reason)))
	out.Subject = farText(far.Subject)
	if far.Hint != "" {
		out.Hint = fmt.Sprintf("at site %s: %s", site, farText(far.Hint))
	}
	if far.Code == api.Unauthorized || far.Code.Status() == http.StatusInternalServerError {
		out.Code = api.Failed // a client would take the others for news about this node
	}
	return out
}

// farText bounds what a site has said, and makes it one line of plain text.
func farText(text string) string { return terminal.Escape(fmt.Sprintf("%.*s", maxFarText, text)) }
