package memory

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
)

const (
	// Unreserved is what any work may use without a reservation, so that small work never waits for large work.
	Unreserved = 16 << 20

	minBudget = 160 << 20       // on any machine
	maxWait   = 4 * time.Minute // for all waits of a Run; a backup gives up after 5 minutes without progress
)

// ErrBusy means that other work has kept the memory for the whole wait. The caller may try again.
var ErrBusy = errors.New("other jobs and uploads are using the node's memory")

var errRestart = errors.New("the work must wait for memory")

// Budget bounds the sum of the memory that concurrent work uses. Work never waits for memory while it holds some, so
// reservations cannot deadlock. Waiters are served in order, and only work that already holds memory may pass them.
// So a waiter depends on the holders and waiters that it finds, and later work cannot starve it.
type Budget struct {
	size  int64
	free  *semaphore.Weighted // nobody waits in it, since that would keep holders from growing
	turn  chan struct{}       // holds the token of the first waiter; the others wait to send theirs
	freed chan struct{}       // wakes the first waiter
}

// NewBudget returns a budget of size bytes.
func NewBudget(size int64) *Budget {
	return &Budget{
		size: size, free: semaphore.NewWeighted(size), turn: make(chan struct{}, 1), freed: make(chan struct{}, 1),
	}
}

var jobs = sync.OnceValue(func() *Budget { return NewBudget(jobsShare(Total())) })

// Jobs returns the budget that all jobs and uploads of this process share.
func Jobs() *Budget { return jobs() }

func jobsShare(total uint64) int64 { return max(minBudget, int64(total/2)) }

// Size returns the bytes of the whole budget.
func (b *Budget) Size() int64 { return b.size }

// Run calls work with an empty reservation, which it releases afterwards. If work fails because the reservation could
// not grow, Run releases it, waits for a larger one, and calls work again. That one is at least twice as large, or the
// whole budget, which bounds the calls. work must not call Run. ctx only ends the wait.
func (b *Budget) Run(ctx context.Context, work func(*Reservation) error) error {
	r := &Reservation{budget: b}
	defer r.Shrink(0)
	for waitLeft := maxWait; ; {
		err := work(r)
		wanted := r.wanted
		if err == nil || wanted == 0 {
			return err
		}
		r.Shrink(0)
		began := time.Now()
		if err := b.await(ctx, wanted, waitLeft); err != nil {
			return err
		}
		waitLeft -= time.Since(began)
		r.held = wanted
	}
}

func (b *Budget) await(ctx context.Context, n int64, limit time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, ErrBusy)
	defer cancel()
	select {
	case b.turn <- struct{}{}:
		defer func() { <-b.turn }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	for !b.free.TryAcquire(n) {
		select {
		case <-b.freed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// Reservation is the part of a budget that one call of Run holds. It is not safe for concurrent use.
type Reservation struct {
	budget *Budget
	held   int64
	wanted int64 // for the next attempt; 0 unless Grow has failed
}

// Grow raises the reservation to n bytes, or to the whole budget if that is less: the caller refuses what can never
// fit. Grow does not wait. If it fails, the work must drop what it has built and return an error.
func (r *Reservation) Grow(n int64) error {
	n = min(n, r.budget.size)
	if n <= max(r.held, Unreserved) {
		return nil
	}
	if mustQueue := r.held == 0 && len(r.budget.turn) > 0; mustQueue || !r.budget.free.TryAcquire(n-r.held) {
		r.wanted = min(max(n, 2*r.held), r.budget.size)
		return errRestart
	}
	r.held = n
	return nil
}

// Shrink lowers the reservation to n bytes. The work must not call Grow afterwards, or it could restart for ever.
func (r *Reservation) Shrink(n int64) {
	r.wanted = 0
	if n <= Unreserved {
		n = 0
	}
	if n < r.held {
		runtime.GC() // otherwise the next holder's memory would come on top of this holder's garbage
		r.budget.free.Release(r.held - n)
		r.held = n
		select {
		case r.budget.freed <- struct{}{}:
		default:
		}
	}
}
