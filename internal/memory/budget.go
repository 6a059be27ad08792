package memory

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"time"
)

const (
	// Unreserved is what any work may use without a reservation, so that small work never waits for large work.
	Unreserved = 16 << 20
	// HeapFactor allows for garbage, which the collector lets grow to the size of the live data.
	HeapFactor = 2

	minBudget = 160 << 20       // on any machine
	maxWait   = 4 * time.Minute // for all waits of a call; a backup's comparison may be idle for 5 minutes

	// Calls of Keep share this part of a budget. A step that is alone may add a whole budget, and with two budgets
	// the node would have no memory left.
	keptDivisor = 2
)

// ErrBusy means that other work has kept the memory for the whole wait. The caller may try again.
var ErrBusy = errors.New("other jobs and uploads are using the node's memory")

var errRestart = errors.New("the work must wait for memory")

type waitObserverKey struct{}

// WithWaitObserver returns a context in which each wait for a reservation calls begin, and then the function that begin
// has returned. Waits may overlap.
func WithWaitObserver(ctx context.Context, begin func() (end func())) context.Context {
	return context.WithValue(ctx, waitObserverKey{}, begin)
}

// ReportWait tells the observer in ctx, if there is one, that the work waits for memory until end is called.
func ReportWait(ctx context.Context) (end func()) {
	if begin, ok := ctx.Value(waitObserverKey{}).(func() func()); ok {
		return begin()
	}
	return func() {}
}

// Budget bounds the sum of the memory that concurrent work uses. It has three kinds of users:
//
//   - Keep is for what a job holds until it ends, which may take days. It waits only while other calls of Keep fill
//     their half of the budget. It has no queue, since a waiter would hold up the jobs that fit for that long.
//   - Run is for a step that ends by itself. It takes what Keep leaves, and waits only for other calls of Run. Waiters
//     are served in order, and only a step that already holds memory may pass them.
//   - A BufferWindow borrows what both leave, for one request at a time. It waits only for its own requests.
//
// Work may hold one kind while it waits for a later kind in this list, but never for the same or an earlier kind. So
// there is no deadlock, and no step waits for the end of a job or for the disk of a transfer. In return, a reservation
// can come on top of what the later kinds hold, until they have released that.
type Budget struct {
	size int64

	mu          sync.Mutex
	changed     sync.Cond      // memory was released, or a waiter has left
	steps, kept int64          // by all calls of Run, and of Keep
	waiting     []*Reservation // of Run
	borrowed    int64          // by all windows
	windows     int64          // that have requests
}

// NewBudget returns a budget of size bytes.
func NewBudget(size int64) *Budget {
	b := &Budget{size: size}
	b.changed.L = &b.mu
	return b
}

var jobs = sync.OnceValue(func() *Budget { return NewBudget(JobsShare(Total())) })

// Jobs returns the budget that all jobs and uploads of this process share.
func Jobs() *Budget { return jobs() }

// JobsShare returns the size of the budget of Jobs on a node with total bytes of memory.
func JobsShare(total uint64) int64 { return max(minBudget, int64(total/2)) }

// Size returns the bytes of the whole budget.
func (b *Budget) Size() int64 { return b.size }

// free may be negative. The caller holds mu.
func (b *Budget) free() int64 { return b.size - b.steps - b.kept - b.borrowed }

// await waits until take has succeeded. The caller holds mu.
func (b *Budget) await(ctx context.Context, take func() bool) error {
	if take() {
		return nil
	}
	defer context.AfterFunc(ctx, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.changed.Broadcast()
	})()
	for ctx.Err() == nil {
		b.changed.Wait()
		if take() {
			return nil
		}
	}
	return context.Cause(ctx)
}

// Run calls work with an empty reservation, which it releases afterwards. If work fails because the reservation could
// not grow, Run releases it, waits for a larger one, and calls work again. That one is at least twice as large, or the
// whole budget, which bounds the calls. work must call neither Run nor Keep. ctx only ends the wait.
func (b *Budget) Run(ctx context.Context, work func(*Reservation) error) error {
	r := &Reservation{budget: b, sum: &b.steps}
	defer r.Shrink(0)
	return r.repeat(ctx, maxWait, work)
}

// Keep is like Run, but after a success the size of the last Grow stays reserved until release is called. build may
// call Run. The job must not call Keep again before it has called release. Keep waits only for the size that has
// failed, since other jobs may prevent a larger one for days. The time limit bounds the calls instead: a repeated call
// that fails counts as a wait.
func (b *Budget) Keep(ctx context.Context, build func(*Reservation) error) (release func(), err error) {
	return b.KeepWithin(ctx, maxWait, build)
}

// KeepWithin is Keep with another limit for its waits.
func (b *Budget) KeepWithin(
	ctx context.Context, limit time.Duration, build func(*Reservation) error,
) (release func(), err error) {
	r := &Reservation{budget: b, sum: &b.kept}
	if err := r.repeat(ctx, limit, build); err != nil {
		r.Shrink(0)
		return nil, err
	}
	r.Shrink(r.needed)
	return func() { r.Shrink(0) }, nil
}

// Reservation is the part of a budget that one call of Run or Keep holds. It is not safe for concurrent use.
type Reservation struct {
	budget *Budget
	sum    *int64 // the budget's steps or kept
	held   int64
	needed int64 // by the last Grow of this attempt
	wanted int64 // for the next attempt; 0 unless Grow has failed
}

func (r *Reservation) isStep() bool { return r.sum == &r.budget.steps }

func (r *Reservation) repeat(ctx context.Context, waitLeft time.Duration, work func(*Reservation) error) error {
	for first := true; ; first = false {
		r.needed = 0
		began := time.Now()
		err := work(r)
		wanted := r.wanted
		if err == nil || wanted == 0 {
			return err
		}
		r.Shrink(0)
		if !first && !r.isStep() {
			if waitLeft -= time.Since(began); waitLeft <= 0 {
				return ErrBusy
			}
		}
		began = time.Now()
		if err := r.awaitTurn(ctx, wanted, waitLeft); err != nil {
			return err
		}
		waitLeft -= time.Since(began)
	}
}

func (r *Reservation) awaitTurn(ctx context.Context, n int64, limit time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, ErrBusy)
	defer cancel()
	defer ReportWait(ctx)()
	b := r.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if !r.isStep() {
		return b.await(ctx, func() bool { return r.take(n) })
	}
	b.waiting = append(b.waiting, r)
	err := b.await(ctx, func() bool { return b.waiting[0] == r && r.take(n) })
	b.waiting = slices.DeleteFunc(b.waiting, func(other *Reservation) bool { return other == r })
	b.changed.Broadcast()
	return err
}

// take raises the reservation to n bytes if they fit, or if it has nobody to wait for. The caller holds mu.
func (r *Reservation) take(n int64) bool {
	b := r.budget
	room := b.size/keptDivisor - b.kept
	if r.isStep() {
		room = b.size - b.kept - b.steps
	}
	if n-r.held > room && *r.sum > r.held {
		return false
	}
	*r.sum += n - r.held
	r.held = n
	return true
}

// Grow raises the reservation to n bytes. Work that exceeds the budget runs alone: the caller refuses what the node
// cannot hold. Grow does not wait. If it fails, the work must drop what it has built and return an error.
func (r *Reservation) Grow(n int64) error {
	r.needed = n
	if n <= max(r.held, Unreserved) {
		return nil
	}
	r.budget.mu.Lock()
	defer r.budget.mu.Unlock()
	if mustQueue := r.isStep() && r.held == 0 && len(r.budget.waiting) > 0; mustQueue || !r.take(n) {
		r.wanted = n
		if r.isStep() {
			r.wanted = max(n, min(2*r.held, r.budget.size))
		}
		return errRestart
	}
	return nil
}

// Shrink lowers the reservation to n bytes. The work must not call Grow afterwards, or it could restart for ever.
func (r *Reservation) Shrink(n int64) {
	r.wanted = 0
	if n <= Unreserved {
		n = 0
	}
	if n >= r.held {
		return
	}
	runtime.GC() // otherwise the next holder's memory would come on top of this holder's garbage
	r.budget.mu.Lock()
	defer r.budget.mu.Unlock()
	*r.sum -= r.held - n
	r.held = n
	r.budget.changed.Broadcast()
}
