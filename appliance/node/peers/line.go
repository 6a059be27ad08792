package peers

import (
	"context"
	"net/http"
	"sync"

	"lunar/appliance/cluster/records"
)

// Line keeps connections to other nodes for calls that cannot wait for a TLS handshake. A call on a connection
// that the node has closed fails, and is not repeated. The caller must Close it.
type Line struct {
	client *Client

	mu     sync.Mutex // guards byNode
	byNode map[string]*http.Transport
}

// NewLine returns a Line without connections.
func (c *Client) NewLine() *Line { return &Line{client: c, byNode: map[string]*http.Transport{}} }

// Post is Call on a Line.
func Post[Out any](ctx context.Context, l *Line, peer records.Member, path string, in any) (Out, error) {
	l.mu.Lock()
	if l.byNode[peer.Name] == nil {
		l.byNode[peer.Name] = l.client.keepingTransport(peer.Name)
	}
	transport := l.byNode[peer.Name]
	l.mu.Unlock()
	return callBy[Out](ctx, transport, peer, http.MethodPost, path, in)
}

// Close closes the connections. No call may be under way.
func (l *Line) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, transport := range l.byNode {
		transport.CloseIdleConnections()
	}
}
