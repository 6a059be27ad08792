package mux

import (
	"context"
	"sync"
	"sync/atomic"

	"lunar/datapath/uring"
	"lunar/datapath/wire/nbd"
)

const (
	// MaxLinks bounds the connections from a node to one peer. Each is on another lane. The 63 other nodes of the
	// largest cluster need less than half of MaxConnections, so all can reconnect before their lost connections end.
	MaxLinks = 8
	// maxDials bounds the handshakes with one peer. All nodes dial at once after a failover, and an nbd.Server that has
	// too many handshakes closes the oldest.
	maxDials = 4
)

// Client holds a node's connections to its peers. They open on demand, and close when they are idle or with the last
// DataPath that uses them. It is safe for concurrent use.
type Client struct {
	lanes func() []lane
	dial  func(context.Context, nbd.DialOptions) (*nbd.Upgraded, error)

	mu       sync.Mutex // guards what follows
	peers    map[peerKey]*peer
	nextLane int
}

// peerKey includes this node's incarnation. After an outage, a connection of the previous incarnation may still wait for
// a TCP retransmission or a dial, which must not delay the new incarnation.
type peerKey struct {
	serverID, address string
	incarnation       uint64
}

type peer struct {
	key   peerKey
	lanes []lane // all of this node
	conns []*clientConn
	dials chan struct{} // one is held per dial
	turn  atomic.Uint64
	users int // guarded by Client.mu
}

// NewClient returns a client whose connections run on the engine's rings.
func NewClient(engine *uring.Engine) *Client {
	return &Client{lanes: func() []lane { return lanesOf(engine) }, dial: nbd.DialUpgraded, peers: map[peerKey]*peer{}}
}

func (c *Client) acquire(key peerKey) *peer {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.peers[key]
	if p == nil {
		p = &peer{key: key, lanes: c.lanes(), dials: make(chan struct{}, maxDials)}
		for i := range min(MaxLinks, len(p.lanes)) {
			p.conns = append(p.conns, newClientConn(i, c.nextLane, p.lanes[c.nextLane]))
			c.nextLane = (c.nextLane + 1) % len(p.lanes)
		}
		c.peers[key] = p
	}
	p.users++
	return p
}

// release ends a use of p, and reports whether it was the last.
func (c *Client) release(p *peer) (last bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p.users--
	if p.users == 0 {
		delete(c.peers, p.key)
	}
	return p.users == 0
}

// connFor chooses the connection of a new stream. A connection on the caller's lane saves two thread handovers.
func (p *peer) connFor(laneIndex int) *clientConn {
	for _, cc := range p.conns {
		if cc.laneIndex == laneIndex {
			return cc
		}
	}
	return p.conns[p.turn.Add(1)%uint64(len(p.conns))]
}
