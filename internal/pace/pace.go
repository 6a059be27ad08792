// Package pace holds work in the background, such as a backup, to a bandwidth.
package pace

import (
	"context"
	"math"
	"sync"
	"time"

	"lunar/internal/clock"
)

// Slack is for how long a Pacer saves up what was not used. It makes up for late wake-ups and uneven work.
const Slack = 250 * time.Millisecond

// Pacer delays its callers, so that together they keep to a rate. A nil Pacer delays nobody.
type Pacer struct {
	mu   sync.Mutex
	rate int64     // bytes per second
	paid time.Time // when all bytes so far are paid for
}

// New returns a Pacer with nothing saved up. A rate of 0 is no limit.
func New(bytesPerSecond int64) *Pacer { return &Pacer{rate: bytesPerSecond, paid: time.Now()} }

// SetRate changes the rate for later calls of Wait.
func (p *Pacer) SetRate(bytesPerSecond int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rate = bytesPerSecond
}

// Wait returns once n more bytes are within the rate, or with an error when ctx ends before. It may be called
// before or after the bytes move, but not under a lock that a host's I/O needs.
func (p *Pacer) Wait(ctx context.Context, n int64) error {
	if d := p.charge(n); d > 0 {
		return clock.Sleep(ctx, d)
	}
	return nil
}

// charge counts n bytes, and returns the time until they are paid for.
func (p *Pacer) charge(n int64) time.Duration {
	if p == nil || n <= 0 {
		return 0
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.rate <= 0 {
		return 0
	}
	now := time.Now()
	if oldest := now.Add(-Slack); p.paid.Before(oldest) {
		p.paid = oldest
	}
	cost := float64(n) * float64(time.Second) / float64(p.rate)
	p.paid = p.paid.Add(time.Duration(min(cost, math.MaxInt64/2)))
	return p.paid.Sub(now)
}
