package peers

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"time"

	"lunar/appliance/node/lease"
)

// Limits of the connections that listings share. The idle time is short, so that a connection to a
// node that has since lost its power is rarely used.
const (
	idleLimit       = 2 * time.Second
	idleConnections = 4 // to each node
	connectLimit    = 20 * time.Second
)

// listingPool keeps connections for listings, which remote clients poll: a TLS handshake costs many
// times as much as the answer.
type listingPool struct {
	mu         sync.Mutex        // guards what follows
	membership *lease.Membership // with whose certificate they were made
	byNode     map[string]*http.Transport
}

// transportFunc returns the transport for a request to a node.
type transportFunc func(node, method string) (*http.Transport, error)

// transport returns the way to a node. Only a GET shares connections, because only it is repeated
// if the node has just closed one.
func (c *Client) transport(node, method string) (*http.Transport, error) {
	if method != http.MethodGet {
		tlsConfig, err := c.clientTLS(node)
		return &http.Transport{TLSClientConfig: tlsConfig, DisableKeepAlives: true}, err
	}
	p, current := &c.listings, c.deps.Membership.Current()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byNode == nil || p.membership != current {
		p.membership, p.byNode = current, map[string]*http.Transport{}
	}
	if p.byNode[node] == nil {
		p.byNode[node] = c.keepingTransport(node)
	}
	return p.byNode[node], nil
}

// keepingTransport returns a way to a node that keeps its connections for idleLimit.
func (c *Client) keepingTransport(node string) *http.Transport {
	return &http.Transport{
		IdleConnTimeout: idleLimit, MaxIdleConnsPerHost: idleConnections,
		DialTLSContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			tlsConfig, err := c.clientTLS(node)
			if err != nil {
				return nil, err
			}
			d := tls.Dialer{NetDialer: &net.Dialer{Timeout: connectLimit}, Config: tlsConfig}
			return d.DialContext(ctx, network, address)
		},
	}
}
