package members

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"sync"
	"time"

	"lunar/appliance/cluster/pki"
	"lunar/appliance/cluster/store"
	"lunar/internal/connlimit"
)

// This package serves these paths of the node API. Options.NodeAPI serves all others.
const (
	pathJoin    = "/cluster/v1/join"     // POST, without a client certificate
	pathRevoked = "/cluster/v1/revoked/" // GET with a serial number, without a client certificate
	pathResign  = "/cluster/v1/resign"   // POST: the caller cannot lead the database any more
	pathPing    = "/cluster/v1/ping"
)

// These limits protect the node API from unauthenticated clients.
const (
	maxJoinBody     = 64 << 10
	headerTimeout   = 5 * time.Second
	joinTimeout     = 30 * time.Second
	idleTimeout     = time.Minute
	maxHeaderBytes  = 64 << 10
	shutdownTimeout = time.Second
	maxNodeConns    = 512
)

// nodeServer serves the node API on NodePort.
type nodeServer struct {
	http     *http.Server
	listener net.Listener
	log      *slog.Logger
}

func (mgr *Manager) serveNodes(s *nodeIdentity) (*nodeServer, error) {
	id := s.membership()
	address := id.Address
	if id.Family != FamilyManual { // a joining node cannot reach cluster addresses yet
		address = mgr.options.nodeAPIHost
	}
	listener, err := net.Listen("tcp", hostPort(address, NodePort))
	if err != nil {
		return nil, addressError(err, address)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("POST "+pathJoin, mgr.handleJoin)
	mux.HandleFunc("GET "+pathRevoked+"{serial}", mgr.Keyring.handleRevoked)
	mux.Handle("POST "+pathResign, mgr.Keyring.membersOnly(http.HandlerFunc(mgr.Engine.handleResign)))
	mux.Handle(pathPing, mgr.Keyring.membersOnly(http.HandlerFunc(mgr.Engine.handlePing)))
	if mgr.options.NodeAPI != nil {
		mux.Handle("/", mgr.Keyring.membersOnly(mgr.options.NodeAPI))
	}
	listener = connlimit.NewListener(listener, maxNodeConns, &mgr.refused)
	n := &nodeServer{log: mgr.log, listener: listener, http: &http.Server{
		Handler: mux, TLSConfig: mgr.Keyring.serverTLS(s, tls.RequestClientCert),
		ReadHeaderTimeout: mgr.options.scaled(headerTimeout), // it includes the TLS handshake
		IdleTimeout:       idleTimeout, MaxHeaderBytes: maxHeaderBytes, ErrorLog: slog.NewLogLogger(mgr.log.Handler(), slog.LevelDebug),
	}}
	return n, nil
}

// run serves until ctx ends; requests in progress have shutdownTimeout to end.
func (n *nodeServer) run(ctx context.Context) {
	var done sync.WaitGroup
	done.Go(func() {
		if err := n.http.ServeTLS(n.listener, "", ""); !errors.Is(err, http.ErrServerClosed) {
			n.log.Error("the node API server failed", "err", err)
		}
	})
	<-ctx.Done()
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
	defer cancel()
	if n.http.Shutdown(last) != nil {
		_ = n.http.Close()
	}
	done.Wait()
}

// RefusedNodeConnections counts the connections to the node API that were closed at its limit.
func (mgr *Manager) RefusedNodeConnections() uint64 { return mgr.refused.Load() }

// Caller returns the name of the node that sent a request, or "" if it presented no certificate.
func Caller(r *http.Request) string {
	if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
		return ""
	}
	return r.TLS.PeerCertificates[0].Subject.CommonName
}

// membersOnly refuses callers that are not members. It checks every request, since a connection may
// be older than a revocation.
func (k *Keyring) membersOnly(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case Caller(r) == "":
			refuse(w, http.StatusUnauthorized, "certificate", "only nodes of this cluster may send this request")
		case k.revoked.has(r.TLS.PeerCertificates[0]):
			refuse(w, http.StatusForbidden, "certificate", "this node was evicted from the cluster")
		default:
			next.ServeHTTP(w, r)
		}
	})
}

// errorResponse is the body of every answer that is not 200.
type errorResponse struct {
	Code string `json:"code"` // a key of errorCodes, or empty
	Text string `json:"text"`
}

// errorCodes lists the errors that errors.Is still matches on the calling node.
var errorCodes = map[string]error{
	"token": ErrToken, "exists": store.ErrExists, "full": store.ErrFull, "conflict": store.ErrConflict, "certificate": pki.ErrCertificate,
	"unavailable": store.ErrUnavailable, "damaged": store.ErrDamaged, "alone": ErrAlone, "not-found": store.ErrNotFound, "in-use": store.ErrInUse,
	"address": ErrAddress,
}

func refuse(w http.ResponseWriter, status int, code, text string) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(errorResponse{code, text})
}

func writeJSON(w http.ResponseWriter, value any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(value)
}

func refuseWith(w http.ResponseWriter, err error) {
	for code, sentinel := range errorCodes {
		if errors.Is(err, sentinel) {
			refuse(w, http.StatusConflict, code, err.Error())
			return
		}
	}
	refuse(w, http.StatusInternalServerError, "", err.Error())
}

// remoteError is an errorResponse received from another node.
type remoteError struct {
	text string
	is   error // may be nil
}

// Error implements error.
func (e *remoteError) Error() string { return e.text }

// Unwrap returns the sentinel error.
func (e *remoteError) Unwrap() error { return e.is }

// readResponse decodes another node's response into value, or returns the error that it carries.
func readResponse(resp *http.Response, value any) error {
	body, err := io.ReadAll(io.LimitReader(resp.Body, store.MaxRecordSize))
	if err != nil {
		return err
	}
	if resp.StatusCode == http.StatusOK {
		return json.Unmarshal(body, value)
	}
	var r errorResponse
	if json.Unmarshal(body, &r) != nil || r.Text == "" {
		return fmt.Errorf("it responds with %s: it is not a node running this release of Lunar", resp.Status)
	}
	return &remoteError{r.Text, errorCodes[r.Code]}
}

// callNodeOnce makes one call without a body to the node API at host, on a connection of its own.
func callNodeOnce(ctx context.Context, security *tls.Config, method, host, path string, value any) error {
	transport := &http.Transport{TLSClientConfig: security, TLSHandshakeTimeout: pingTimeout, DisableKeepAlives: true}
	defer transport.CloseIdleConnections()
	return callNode(ctx, &http.Client{Transport: transport, Timeout: pingTimeout}, method, host, path, value)
}

// nodeReply is one host's response to callNodes.
type nodeReply[Value any] struct {
	host  string
	value Value
	err   error
}

// callNodes runs callNodeOnce for all hosts concurrently. The channel delivers the replies as they arrive, and is
// closed after the last reply. The caller need not drain the channel.
func callNodes[Value any](
	ctx context.Context, security *tls.Config, method string, hosts []string, path string,
) <-chan nodeReply[Value] {
	replies := make(chan nodeReply[Value], len(hosts))
	var calls sync.WaitGroup
	for _, host := range hosts {
		calls.Go(func() {
			reply := nodeReply[Value]{host: host}
			reply.err = callNodeOnce(ctx, security, method, host, path, &reply.value)
			replies <- reply
		})
	}
	go func() {
		calls.Wait()
		close(replies)
	}()
	return replies
}

func callNode(ctx context.Context, client *http.Client, method, host, path string, value any) error {
	u := url.URL{Scheme: "https", Host: hostPort(host, NodePort), Path: path}
	r, err := http.NewRequestWithContext(ctx, method, u.String(), http.NoBody)
	if err != nil {
		return err
	}
	resp, err := client.Do(r)
	if err != nil {
		return unwrapURL(err)
	}
	defer func() { _ = resp.Body.Close() }()
	return readResponse(resp, value)
}

func hostsOf(urls []string) (hosts []string) {
	for _, text := range urls {
		if u, err := url.Parse(text); err == nil {
			hosts = append(hosts, u.Hostname())
		}
	}
	return hosts
}
