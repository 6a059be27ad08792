package web

import (
	"net"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

// Rate limits of sign-in. An IPv6 address counts as its /64, which one host usually owns.
const (
	addressBurst      = 10
	addressEvery      = 6 * time.Second // refill interval
	userBurst         = 20
	userEvery         = 3 * time.Second
	maxLimiterEntries = 2048 // addresses and users that are remembered
	hashersAtOnce     = 2
	hasherWait        = 5 * time.Second
)

// signInLimiter limits the rate of sign-in attempts per address and per user.
type signInLimiter struct {
	now func() time.Time

	mu  sync.Mutex // guards all
	all map[string]*limiterEntry
}

type limiterEntry struct {
	limiter *rate.Limiter
	used    time.Time
}

func newSignInLimiter(now func() time.Time) *signInLimiter {
	return &signInLimiter{now: now, all: map[string]*limiterEntry{}}
}

// allow counts an attempt. If it exceeds a limit, wait is the time until the next is allowed.
func (a *signInLimiter) allow(remote, user string) (wait time.Duration, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := a.now()
	for _, k := range []struct {
		key   string
		every time.Duration
		burst int
	}{{"address " + ClientKey(remote), addressEvery, addressBurst}, {"user " + user, userEvery, userBurst}} {
		l := a.limiter(k.key, k.every, k.burst, now)
		if !l.AllowN(now, 1) {
			return k.every, false
		}
	}
	return 0, true
}

// allowAddress counts an attempt that names no user.
func (a *signInLimiter) allowAddress(remote string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := a.now()
	return a.limiter("address "+ClientKey(remote), addressEvery, addressBurst, now).AllowN(now, 1)
}

func (a *signInLimiter) limiter(key string, every time.Duration, burst int, now time.Time) *rate.Limiter {
	c := a.all[key]
	if c == nil {
		if len(a.all) >= maxLimiterEntries {
			a.evictOldest()
		}
		c = &limiterEntry{limiter: rate.NewLimiter(rate.Every(every), burst)}
		a.all[key] = c
	}
	c.used = now
	return c.limiter
}

func (a *signInLimiter) evictOldest() {
	var oldest string
	for k, c := range a.all {
		if oldest == "" || c.used.Before(a.all[oldest].used) {
			oldest = k
		}
	}
	delete(a.all, oldest)
}

// ClientKey identifies a remote machine: by its IPv4 address or its IPv6 /64.
func ClientKey(remote string) string {
	h, _, err := net.SplitHostPort(remote)
	if err != nil {
		return remote
	}
	ip, err := netip.ParseAddr(h)
	if err != nil {
		return h
	}
	ip = ip.Unmap().WithZone("")
	if ip.Is6() {
		p, _ := ip.Prefix(64)
		return p.String()
	}
	return ip.String()
}
