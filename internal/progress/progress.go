// Package progress limits the time in which long work makes no progress. Work that grows with an image has no useful
// bound on its duration, but must still fail when it hangs.
package progress

import (
	"context"
	"sync"
	"time"

	"lunar/internal/clock"
)

const (
	// Interval is the time between two samples of Watch.
	Interval = 2 * time.Second
	// maxCredit is the longest time before a report that counts as spent on progress: one sample and its delay.
	maxCredit = Interval * 5 / 4
	// maxDuration ends work whatever it reports.
	maxDuration = 24 * time.Hour
)

type reportKey struct{}

// OnReport returns a context for which Report calls report, and then whatever it would call for ctx. report may be
// called from any goroutine.
func OnReport(ctx context.Context, report func()) context.Context {
	return context.WithValue(ctx, reportKey{}, func() {
		report()
		Report(ctx)
	})
}

// Report says that the work of ctx has made progress.
func Report(ctx context.Context) {
	if report, ok := ctx.Value(reportKey{}).(func()); ok {
		report()
	}
}

// Watch calls Report whenever the result of sample has changed, until stop is called or ctx ends. stop does not wait
// for a sample, which may hang. Work that ends within Interval causes no sample.
func Watch(ctx context.Context, sample func(context.Context) (uint64, error)) (stop func()) {
	ctx, stop = context.WithCancel(ctx)
	go func() {
		var last uint64
		for known := false; clock.Sleep(ctx, Interval) == nil; {
			now, err := sample(ctx)
			if err != nil {
				continue
			}
			if known && now != last {
				Report(ctx)
			}
			last = now
			known = true
		}
	}()
	return stop
}

// WithLimit is like context.WithTimeout, but counts only the time without progress. That time adds up: a report stops
// the clock and does not reset it. So a call that hangs fails even if other work causes a report now and then.
// Reports never extend the limit beyond maxDuration.
func WithLimit(parent context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	now := time.Now()
	c := &limitedContext{done: make(chan struct{}), reported: now, deadline: now.Add(limit),
		latest: now.Add(max(limit, maxDuration))}
	c.Context = OnReport(parent, c.extend)
	if err := parent.Err(); err != nil {
		c.end(err)
		return c, func() {}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.timer = time.AfterFunc(limit, func() { c.end(context.DeadlineExceeded) })
	detach := context.AfterFunc(parent, func() { c.end(parent.Err()) })
	return c, func() {
		detach()
		c.end(context.Canceled)
	}
}

// limitedContext has its own channel, so that it and its children end with context.DeadlineExceeded. Deadline is the
// parent's, since a deadline that is passed on to another node could not be extended.
type limitedContext struct {
	context.Context
	done   chan struct{}
	latest time.Time // that deadline can become

	mu                 sync.Mutex // guards the fields below
	timer              *time.Timer
	reported, deadline time.Time
	err                error
}

// Done implements context.Context.
func (c *limitedContext) Done() <-chan struct{} { return c.done }

// Err implements context.Context.
func (c *limitedContext) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

func (c *limitedContext) extend() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return
	}
	now := time.Now()
	c.deadline = c.deadline.Add(min(now.Sub(c.reported), maxCredit, c.latest.Sub(c.deadline)))
	c.reported = now
	c.timer.Reset(c.deadline.Sub(now))
}

func (c *limitedContext) end(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return
	}
	c.err = err
	close(c.done)
	if c.timer != nil {
		c.timer.Stop()
	}
}
