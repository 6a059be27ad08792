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
	l, opened := p.join(cc)
	if err := awaitLink(cc, l); err != nil || l.id != 0 || opened {
		return l, err
	}
	// An older server admits only one session's calls on a connection, so a slow volume would block the others.
	l.leave(cc)
	l = openLink(cc)
	return l, awaitLink(cc, l)
}

// join adds cc to the link to its server, and opens that link if necessary.
func (p *Pool) join(cc *clientConn) (l *link, opened bool) {
	o := &cc.c.opts
	key := linkKey{address: o.Address, server: o.ServerID, node: o.Node, incarnation: o.Incarnation}
	p.mu.Lock()
	defer p.mu.Unlock()
	if l = p.links[key]; l != nil && l.join(cc) {
		return l, false
	}
	if p.links == nil {
		p.links = map[linkKey]*link{}
	}
	maps.DeleteFunc(p.links, func(_ linkKey, old *link) bool { return old.ctx.Err() != nil })
	l = openLink(cc)
	p.links[key] = l
	return l, true
}

// awaitLink waits until l is connected. After an error, cc has left l.
func awaitLink(cc *clientConn, l *link) (err error) {
	select {
	case <-l.ready:
		return nil
	case <-l.ctx.Done():
		err = context.Cause(l.ctx)
	case <-cc.ctx.Done():
		err = context.Cause(cc.ctx)
	}
	l.leave(cc)
	return err
}
