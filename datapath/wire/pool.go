package wire

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"

	"lunar/datapath/protocol"
)

// Pool lets the Clients of a node share one connection to each other node. A connection closes with its last
// Client. The zero value is ready to use, and is safe for concurrent use.
type Pool struct {
	mu    sync.Mutex // guards links
	links map[linkKey]*link

	pinging atomic.Int32 // the links that send pings
}

// linkKey identifies both ends of a link.
type linkKey struct {
	address, server string
	node            protocol.NodeID
	incarnation     uint64
}

// connect returns a connected link for cc, which must leave it afterwards.
func (p *Pool) connect(cc *clientConn) (*link, error) {
	l := p.join(cc)
	var err error
	select {
	case <-l.ready:
		return l, nil
	case <-l.ctx.Done():
		err = context.Cause(l.ctx)
	case <-cc.ctx.Done():
		err = context.Cause(cc.ctx)
	}
	l.leave(cc)
	return nil, err
}

// join adds cc to the link to its server, and opens that link if necessary.
func (p *Pool) join(cc *clientConn) *link {
	o := &cc.c.opts
	key := linkKey{address: o.Address, server: o.ServerID, node: o.Node, incarnation: o.Incarnation}
	p.mu.Lock()
	defer p.mu.Unlock()
	if l := p.links[key]; l != nil && l.join(cc) {
		return l
	}
	if p.links == nil {
		p.links = map[linkKey]*link{}
	}
	maps.DeleteFunc(p.links, func(_ linkKey, old *link) bool { return old.ctx.Err() != nil })
	l := openLink(cc)
	p.links[key] = l
	return l
}
