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

// OnLine is OnMember over a Line.
func (r Route[In, Out]) OnLine(ctx context.Context, l *Line, member records.Member, in In) (Out, error) {
	if member.Name == l.client.deps.Node {
		return r.OnMember(ctx, l.client, member, in)
	}
	out, err := r.remote(ctx, l.client, l.transport, member, in)
	return out, withoutDecline(err)
}

func (l *Line) transport(node, _ string) (*http.Transport, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byNode[node] == nil {
		l.byNode[node] = l.client.keepingTransport(node)
	}
	return l.byNode[node], nil
}

// Close closes the connections. No call may be under way.
func (l *Line) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, transport := range l.byNode {
		transport.CloseIdleConnections()
	}
}
