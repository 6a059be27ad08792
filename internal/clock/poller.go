package clock

import (
	"context"
	"sync"
	"time"
)

// Poller checks the conditions of many waiting goroutines on one timer, so that only those with work wake up. It is
// safe for concurrent use, and its timer stops when nothing waits.
type Poller struct {
	Period time.Duration

	mu      sync.Mutex // guards the fields below, and is held while conditions run
	waiting map[chan struct{}]func() bool
	timer   *time.Timer // nil after a tick that left nothing waiting
}

// Await returns nil at the first tick at which ready returns true, or ctx's error. ready runs on another goroutine,
// but never after Await has returned. It must not block.
func (p *Poller) Await(ctx context.Context, ready func() bool) error {
	done := make(chan struct{})
	p.mu.Lock()
	if p.timer == nil {
		p.waiting = map[chan struct{}]func() bool{}
		p.timer = time.AfterFunc(UntilTick(p.Period), p.poll)
	}
	p.waiting[done] = ready
	p.mu.Unlock()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.waiting, done)
		return ctx.Err()
	}
}

func (p *Poller) poll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for done, ready := range p.waiting {
		if ready() {
			delete(p.waiting, done)
			close(done)
		}
	}
	if len(p.waiting) == 0 {
		p.timer = nil
		return
	}
	p.timer.Reset(UntilTick(p.Period))
}
