package coordinator

import (
	"context"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/protocol"
)

// casResults remembers the result of each COMPARE AND WRITE, so that it runs once in a term.
type casResults struct {
	mu    sync.Mutex // guards slots
	slots protocol.Slots[*casResult]
}

// casResult is the result of one COMPARE AND WRITE. The executing goroutine owns the fields until
// it closes done.
type casResult struct {
	done       chan struct{}
	decided    bool // compared, and perhaps written: it must not run again
	partial    bool // a part of the data is stored
	miscompare int
	err        error
}

// begin returns a new result for the caller to fill and close or, with again set, the result of an
// earlier try.
func (rs *casResults) begin(ctx context.Context, in *term.Term, call protocol.Call) (t *casResult, again bool, err error) {
	if err := in.CheckEpoch(call.Epoch); err != nil {
		return nil, false, err
	}
	if call.Once.Serial == 0 {
		if call.Retry {
			return nil, false, protocol.ErrOutcome
		}
		return &casResult{done: make(chan struct{})}, false, nil
	}
	if call.Once.Slot >= protocol.MaxSlots {
		return nil, false, fmt.Errorf("slot %d of %d: %w", call.Once.Slot, protocol.MaxSlots, unix.EINVAL)
	}
	for {
		incarnation, err := in.Admit(call.Once.Node)
		if err != nil {
			return nil, false, err
		}
		t, own, err := rs.take(call.Once, incarnation)
		if own || err != nil {
			return t, false, err
		}
		select {
		case <-t.done:
		case <-ctx.Done():
			return nil, false, fmt.Errorf("wait for an earlier try: %w: %w", unix.ETIMEDOUT, ctx.Err())
		}
		if t.decided {
			return t, true, nil
		}
		rs.remove(call.Once, t)
	}
}

// take returns the result that o names. own is true if it is new.
func (rs *casResults) take(o protocol.Once, incarnation uint64) (t *casResult, own bool, err error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	fresh := &casResult{done: make(chan struct{})}
	if t, err = rs.slots.Take(o, incarnation, fresh); err != nil {
		return nil, false, fmt.Errorf("%w: %w", err, ErrStaleEpoch)
	}
	return t, t == fresh, nil
}

// remove forgets a try that ended before it compared.
func (rs *casResults) remove(o protocol.Once, t *casResult) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.slots.Remove(o, t)
}
