package iscsi

import (
	"container/list"
	"net"
	"net/netip"
	"sync"
)

// pendingLogins tracks the connections that have not logged in, by source address. A source that
// opens too many loses its oldest. When the server is full, the source with the most loses one.
type pendingLogins struct {
	limit int // connections per source

	mu       sync.Mutex // guards bySource, its lists and conn.pendingEntry
	bySource map[netip.Prefix]*list.List
}

func newPendingLogins(limit int) *pendingLogins {
	return &pendingLogins{limit: limit, bySource: map[netip.Prefix]*list.List{}}
}

// sourcePrefix returns the key by which connections are grouped: the IPv4 address or the IPv6 /64.
// Connections without an IP address share the zero prefix.
func sourcePrefix(a net.Addr) netip.Prefix {
	tcp, ok := a.(*net.TCPAddr)
	if !ok {
		return netip.Prefix{}
	}
	ip := tcp.AddrPort().Addr().Unmap()
	bits := ip.BitLen()
	if ip.Is6() {
		bits = 64
	}
	p, _ := ip.Prefix(bits)
	return p
}

// add records a connection and returns the one evicted for it, if any.
func (p *pendingLogins) add(c *conn) *conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	conns := p.bySource[c.source]
	if conns == nil {
		conns = list.New()
		p.bySource[c.source] = conns
	}
	c.pendingEntry = conns.PushBack(c)
	if conns.Len() > p.limit {
		return p.evictOldest(conns)
	}
	return nil
}

func (p *pendingLogins) isEmpty() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.bySource) == 0
}

// evictFromLargest removes and returns the oldest connection of the source that has the most. It
// returns nil if no login is pending.
func (p *pendingLogins) evictFromLargest() *conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	var largest *list.List
	for _, conns := range p.bySource {
		if largest == nil || conns.Len() > largest.Len() {
			largest = conns
		}
	}
	if largest == nil {
		return nil
	}
	return p.evictOldest(largest)
}

// evictOldest removes and returns the first connection of the list. The caller holds mu.
func (p *pendingLogins) evictOldest(conns *list.List) *conn {
	c, _ := conns.Front().Value.(*conn)
	p.removeLocked(c)
	return c
}

// remove forgets a connection that has logged in or ended. It is idempotent.
func (p *pendingLogins) remove(c *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.pendingEntry != nil {
		p.removeLocked(c)
	}
}

func (p *pendingLogins) removeLocked(c *conn) {
	conns := p.bySource[c.source]
	conns.Remove(c.pendingEntry)
	c.pendingEntry = nil
	if conns.Len() == 0 {
		delete(p.bySource, c.source)
	}
}
