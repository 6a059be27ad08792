package remote

import (
	"maps"
	"net"
	"net/http"
	"sync"
	"sync/atomic"

	"golang.org/x/time/rate"

	"lunar/appliance/control/web"
)

// Limits of one node. An IPv6 address counts as its /64.
const (
	maxConnections        = 2048
	maxAddressConnections = 512
	maxTokenCalls         = 256  // under way at once
	failuresPerSecond     = 10   // of authentication, for each address
	burstSeconds          = 2    // a rate limit admits the requests of this time at once
	maxLimiterKeys        = 4096 // tokens or addresses that a limiter remembers
)

// callLimiter bounds the rate and the concurrency of calls for each key.
type callLimiter struct {
	perSecond int

	mu   sync.Mutex // guards keys and their values
	keys map[string]*keyUsage
}

type keyUsage struct {
	rate    *rate.Limiter
	running int
}

func newCallLimiter(perSecond int) *callLimiter {
	return &callLimiter{perSecond: perSecond, keys: map[string]*keyUsage{}}
}

// begin reports whether a call is admitted. If so, the caller must call end.
func (l *callLimiter) begin(key string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	u := l.keys[key]
	if u == nil {
		if len(l.keys) >= maxLimiterKeys {
			maps.DeleteFunc(l.keys, func(_ string, u *keyUsage) bool { return u.running == 0 })
		}
		u = &keyUsage{rate: rate.NewLimiter(rate.Limit(l.perSecond), l.perSecond*burstSeconds)}
		l.keys[key] = u
	}
	if u.running >= maxTokenCalls || !u.rate.Allow() {
		return false
	}
	u.running++
	return true
}

func (l *callLimiter) end(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.keys[key].running--
}

// exhausted reports whether the rate limit would refuse a call.
func (l *callLimiter) exhausted(key string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	u := l.keys[key]
	return u != nil && u.rate.Tokens() < 1
}

// allow is begin for something that takes no time.
func (l *callLimiter) allow(key string) bool {
	ok := l.begin(key)
	if ok {
		l.end(key)
	}
	return ok
}

// connectionCount closes the connections beyond the limits, so that one client cannot take all.
type connectionCount struct {
	refused atomic.Uint64

	mu        sync.Mutex // guards what follows
	total     int
	byAddress map[string]int
}

func newConnectionCount() *connectionCount { return &connectionCount{byAddress: map[string]int{}} }

// track is an http.Server's ConnState. A hijacked connection counts as a call of its token.
func (c *connectionCount) track(conn net.Conn, state http.ConnState) {
	if state == http.StateActive || state == http.StateIdle {
		return
	}
	address, step := web.ClientKey(conn.RemoteAddr().String()), -1
	if state == http.StateNew {
		step = 1
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.total += step
	c.byAddress[address] += step
	switch n := c.byAddress[address]; {
	case n == 0:
		delete(c.byAddress, address)
	case step > 0 && (n > maxAddressConnections || c.total > maxConnections):
		c.refused.Add(1)
		_ = conn.Close()
	}
}

// Refused counts the connections that were closed at a limit.
func (l *Listener) Refused() uint64 { return l.conns.refused.Load() }
