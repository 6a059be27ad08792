package term

import (
	"context"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// casResults remembers the result of each COMPARE AND WRITE, so that it runs once in a term.
type casResults struct {
	mu    sync.Mutex // guards slots
	slots protocol.Slots[*CASResult]
}

// CASResult is the result of one COMPARE AND WRITE. The executing goroutine owns the fields until
// it calls Finish.
type CASResult struct {
	done       chan struct{}
	Decided    bool // compared, and perhaps written: it must not run again
	Partial    bool // a part of the data is stored
	Miscompare int
	Err        error
}

// Finish publishes the result to the retries.
func (r *CASResult) Finish() { close(r.done) }

// BeginCAS returns a new result for the caller to fill and finish or, with again set, the result of an
// earlier try.
func (t *Term) BeginCAS(ctx context.Context, call protocol.Call) (r *CASResult, again bool, err error) {
	if err := t.CheckEpoch(call.Epoch); err != nil {
		return nil, false, err
	}
	if call.Once.Serial == 0 {
		if call.Retry {
			return nil, false, protocol.ErrOutcome
		}
		return &CASResult{done: make(chan struct{})}, false, nil
	}
	if call.Once.Slot >= protocol.MaxSlots {
		return nil, false, fmt.Errorf("slot %d of %d: %w", call.Once.Slot, protocol.MaxSlots, unix.EINVAL)
	}
	for {
		incarnation, err := t.Admit(call.Once.Node)
		if err != nil {
			return nil, false, err
		}
		r, own, err := t.cas.take(call.Once, incarnation)
		if own || err != nil {
			return r, false, err
		}
		select {
		case <-r.done:
		case <-ctx.Done():
			return nil, false, fmt.Errorf("wait for an earlier try: %w: %w", unix.ETIMEDOUT, ctx.Err())
		}
		if r.Decided {
			return r, true, nil
		}
		t.cas.remove(call.Once, r)
	}
}

// take returns the result that o names. own is true if it is new.
func (rs *casResults) take(o protocol.Once, incarnation uint64) (r *CASResult, own bool, err error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	fresh := &CASResult{done: make(chan struct{})}
	if r, err = rs.slots.Take(o, incarnation, fresh); err != nil {
		return nil, false, fmt.Errorf("%w: %w", err, ErrStaleEpoch)
	}
	return r, r == fresh, nil
}

// remove forgets a try that ended before it compared.
func (rs *casResults) remove(o protocol.Once, r *CASResult) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.slots.Remove(o, r)
}
