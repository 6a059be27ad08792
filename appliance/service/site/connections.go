package site

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// What others may occupy on a node. A connection is a stranger's until its first request shows a site's key.
const (
	maxStrangers       = 512
	strangerLife       = 30 * time.Second
	strangerReads      = 5 // of the database in a second, for all of them
	strangerBurst      = 32
	maxSiteConnections = 1024
	maxCallMemory      = MaxMessage + maxValues*valueBytes
	siteMemory         = 2 * maxCallMemory // bytes of a site's calls that are read or run at once
	maxCallsBack       = 4                 // to a site at once, at its request
	moveEvery          = 10 * time.Second  // a site's new addresses are stored at this rate
	moveBurst          = 16
)

var errUnknownSite = api.Errorf(api.Forbidden, "it does not know this cluster").
	WithHint("pair again; if pairing was interrupted, repeat `lunarctl site pair` with the same token")

// connectionTable has the connections to and from other sites. The zero value knows no site.
type connectionTable struct {
	mu        sync.Mutex // guards what follows, and the sets in sites
	strangers []*siteConn
	sites     map[string]*siteShare // by fingerprint
	down      bool
}

// siteShare is what one site has on this node.
type siteShare struct {
	memory    *semaphore.Weighted
	callsBack *semaphore.Weighted
	moves     *rate.Limiter

	accepted, dialed map[*siteConn]*Link
}

// siteConn is a connection in a connectionTable.
type siteConn struct {
	net.Conn
	table  *connectionTable
	source netip.Prefix // strangers from one source displace each other

	// The table's mutex guards these.
	share  *siteShare
	expiry *time.Timer
	cancel context.CancelFunc // ends its requests
	closed bool
}

// Close implements net.Conn.
func (c *siteConn) Close() error {
	t := c.table
	t.mu.Lock()
	c.closed = true
	t.dropStranger(c)
	if c.share != nil {
		delete(c.share.accepted, c)
		delete(c.share.dialed, c)
	}
	if c.cancel != nil {
		c.cancel()
	}
	t.mu.Unlock()
	return c.Conn.Close()
}

// context returns a context that ends when the connection is closed.
func (c *siteConn) context(parent context.Context) context.Context {
	ctx, cancel := context.WithCancel(parent)
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	if c.cancel = cancel; c.closed {
		cancel()
	}
	return ctx
}

func closeAll(conns []*siteConn) {
	for _, c := range conns {
		_ = c.Close()
	}
}

func (t *connectionTable) dropStranger(c *siteConn) {
	if i := slices.Index(t.strangers, c); i >= 0 {
		t.strangers = slices.Delete(t.strangers, i, i+1)
		c.expiry.Stop()
	}
}

// addStranger takes a new connection in. If there are too many, the oldest of the source that has most is closed, so
// that one source cannot keep a site out.
func (t *connectionTable) addStranger(conn net.Conn) *siteConn {
	c := &siteConn{Conn: conn, table: t, source: sourceOf(conn.RemoteAddr())}
	var surplus []*siteConn
	defer func() { closeAll(surplus) }()
	t.mu.Lock()
	defer t.mu.Unlock()
	c.expiry = time.AfterFunc(strangerLife, func() { _ = c.Close() })
	if t.strangers = append(t.strangers, c); len(t.strangers) > maxStrangers {
		count := map[netip.Prefix]int{}
		for _, other := range t.strangers {
			count[other.source]++
		}
		bySource := func(a, b *siteConn) int { return count[a.source] - count[b.source] }
		surplus = append(surplus, slices.MaxFunc(t.strangers, bySource))
	}
	return c
}

// sourceOf returns an IPv4 address, or the network of an IPv6 one.
func sourceOf(remote net.Addr) netip.Prefix {
	at, _ := netip.ParseAddrPort(remote.String())
	ip := at.Addr().Unmap()
	source, _ := ip.Prefix(min(64, ip.BitLen()))
	return source
}

// admit counts an accepted connection as that of a site.
func (t *connectionTable) admit(c *siteConn, fingerprint string) (*siteShare, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	share := t.sites[fingerprint]
	switch {
	case share == nil || c.closed:
		return nil, errUnknownSite
	case c.share == share:
		return share, nil
	case len(share.accepted) >= maxSiteConnections:
		return nil, api.Errorf(api.TooMany, "a site may have at most %d connections to a node", maxSiteConnections)
	}
	t.dropStranger(c)
	c.share, share.accepted[c] = share, nil
	return share, nil
}

// addDialed takes in a connection of a Link. It closes one whose link or site is gone.
func (t *connectionTable) addDialed(conn net.Conn, l *Link) (net.Conn, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := &siteConn{Conn: conn, table: t, share: t.sites[l.fingerprint]}
	if l.closed.Load() || c.share == nil {
		_ = conn.Close()
		return nil, net.ErrClosed
	}
	c.share.dialed[c] = l
	return c, nil
}

// closeDialed closes the connections of a Link.
func (t *connectionTable) closeDialed(l *Link) {
	var conns []*siteConn
	t.mu.Lock()
	if share := t.sites[l.fingerprint]; share != nil {
		for c, owner := range share.dialed {
			if owner == l {
				conns = append(conns, c)
			}
		}
	}
	t.mu.Unlock()
	closeAll(conns)
}

// allowMove reports whether a site's new addresses may be written to the database now.
func (t *connectionTable) allowMove(fingerprint string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	share := t.sites[fingerprint]
	return share != nil && share.moves.Allow()
}

// setSites closes the connections of all other sites, and admits no more of them.
func (t *connectionTable) setSites(sites map[string]*records.Site) {
	var gone []*siteConn
	defer func() { closeAll(gone) }()
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.down {
		sites = nil
	}
	shares := map[string]*siteShare{}
	for _, site := range sites {
		share := t.sites[site.Fingerprint]
		if share == nil {
			share = &siteShare{
				memory: semaphore.NewWeighted(siteMemory), callsBack: semaphore.NewWeighted(maxCallsBack),
				moves:    rate.NewLimiter(rate.Every(moveEvery), moveBurst),
				accepted: map[*siteConn]*Link{}, dialed: map[*siteConn]*Link{},
			}
		}
		shares[site.Fingerprint] = share
	}
	for fingerprint, share := range t.sites {
		if shares[fingerprint] == nil {
			gone = slices.AppendSeq(slices.AppendSeq(gone, maps.Keys(share.accepted)), maps.Keys(share.dialed))
		}
	}
	t.sites = shares
}

// shutDown closes the connections of all sites, for good.
func (t *connectionTable) shutDown() {
	t.mu.Lock()
	t.down = true
	t.mu.Unlock()
	t.setSites(nil)
}
