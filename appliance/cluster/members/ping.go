package members

import (
	"context"
	"net"
	"net/http"
	"time"

	"lunar/internal/querytimeout"
)

const (
	pingTimeout = time.Second
	// pingConnections bounds one ping transport's connections to each node.
	pingConnections = 2
	// pingIdleTimeout outlasts the usual intervals of metric scrapes, and ends before the server's idleTimeout.
	pingIdleTimeout = idleTimeout * 3 / 4
)

// pingResponse reports a node's health.
type pingResponse struct {
	Node    string `json:"node"`
	Voter   bool   `json:"voter"`             // its etcd member runs and has not died
	BadDisk bool   `json:"badDisk,omitempty"` // its state disk is nearly full or has failed
	Leader  uint64 `json:"leader,omitempty"`  // the member ID that its etcd member follows
}

func (eng *Engine) handlePing(w http.ResponseWriter, _ *http.Request) {
	m, _ := eng.running()
	p := pingResponse{Node: eng.node, Voter: m != nil && m.Alive(), BadDisk: eng.diskLow.Load() || eng.suspended.Load()}
	if p.Voter {
		p.Leader = m.Embed.Server.Lead()
	}
	writeJSON(w, p)
}

func pingNode(ctx context.Context, client *http.Client, address string) (pingResponse, error) {
	var p pingResponse
	err := callNode(ctx, client, http.MethodGet, address, pathPing, &p)
	return p, err
}

// newPingTransport returns a transport that keeps its connections, since a TLS handshake costs both nodes far more
// than a ping.
func (mgr *Manager) newPingTransport(s *nodeIdentity) *http.Transport {
	return &http.Transport{
		DialContext:         mgr.dialForPing,
		TLSClientConfig:     mgr.Keyring.clientTLS(s, ""),
		TLSHandshakeTimeout: mgr.options.scaled(headerTimeout),
		IdleConnTimeout:     pingIdleTimeout,
		MaxConnsPerHost:     pingConnections,
		MaxIdleConnsPerHost: pingConnections,
	}
}

// dialForPing connects within the timeout of the ping that needs the connection.
//
// A dial continues after its ping has timed out, and counts toward pingConnections. Without its own timeout, a dial
// to an unreachable node would follow TCP's backoff, and the node would seem dead for up to a minute after its return.
func (mgr *Manager) dialForPing(ctx context.Context, network, address string) (net.Conn, error) {
	dialer := net.Dialer{Timeout: querytimeout.Of(ctx, mgr.options.scaled(pingTimeout))}
	return dialer.DialContext(ctx, network, address)
}

// queryClient returns the client for the pings of administrators' queries. The reconciler has a separate transport,
// so that a burst of queries cannot make a voter seem silent.
func (mgr *Manager) queryClient(s *nodeIdentity, timeout time.Duration) *http.Client {
	mgr.mu.Lock()
	defer mgr.mu.Unlock()
	if w := mgr.background; w != nil && w.identity == s {
		return &http.Client{Transport: w.queryPings, Timeout: timeout}
	}
	transport := mgr.newPingTransport(s) // the node is joining or leaving, so nothing would close kept connections
	transport.DisableKeepAlives = true
	return &http.Client{Transport: transport, Timeout: timeout}
}
