package volume

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// term is one coordinator's term, as this node sees it.
type term struct {
	c     protocol.Coordinator // nil: there is none now
	epoch uint64               // of the latest coordinator
	ended chan struct{}        // closed when another term has taken its place

	sender protocol.Sender // nil unless c is a Sender

	began   time.Time
	offline bool // there is no coordinator, and none will come: see GoOffline

	claimed atomic.Bool // the coordinator knows what this node's programs have locked

	previous  *term       // of a vacancy: the term whose I/O may still be answered
	abandoned atomic.Bool // the term has ended, and its I/O no longer waits for answers

	mu    sync.Mutex                   // guards calls; held for moments only
	calls map[*context.CancelFunc]bool // true for a remoteCall
}

func newTerm(c protocol.Coordinator, epoch uint64) *term {
	sender, _ := c.(protocol.Sender)
	return &term{c: c, sender: sender, epoch: epoch, began: time.Now(), ended: make(chan struct{}), calls: map[*context.CancelFunc]bool{}}
}

// OrphanFor returns how long the volume has had no coordinator, or 0 if it has one.
func (v *Volume) OrphanFor() time.Duration {
	if t := v.term.Load(); t.c == nil {
		return time.Since(t.began)
	}
	return 0
}

// end cancels the calls in progress.
func (t *term) end() {
	t.abandoned.Store(true)
	close(t.ended)
	t.cancelCalls()
	t.abandonPrevious()
}

func (t *term) abandonPrevious() {
	if t.previous != nil {
		t.previous.abandon()
	}
}

// endAfterAnswers is end, but I/O may wait for its answers until abandon. That includes reads, because abandoned reads
// can reset the stream that carries the writes.
func (t *term) endAfterAnswers() {
	close(t.ended)
	t.cancelCalls()
}

// abandon cancels the I/O of a term that has ended. It may be repeated.
func (t *term) abandon() {
	if !t.abandoned.Swap(true) {
		t.cancelCalls()
	}
}

func (t *term) cancelCalls() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for cancel, isIO := range t.calls {
		if !isIO || t.abandoned.Load() {
			(*cancel)()
		}
	}
	if t.sender != nil {
		t.sender.Sweep()
	}
}

func (t *term) hasEnded() bool {
	select {
	case <-t.ended:
		return true
	default:
		return false
	}
}

// begin registers a call and returns a context that also ends with the term. The caller calls done.
func (t *term) begin(ctx context.Context) (_ context.Context, done func()) {
	return t.beginCall(ctx, false)
}

// beginCall is begin. isIO spares the call from endAfterAnswers.
func (t *term) beginCall(ctx context.Context, isIO bool) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancel(ctx)
	key := &cancel
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.hasEnded() {
		cancel()
	} else {
		t.calls[key] = isIO
	}
	return ctx, func() {
		cancel()
		t.mu.Lock()
		delete(t.calls, key)
		t.mu.Unlock()
	}
}

// shouldRetry reports whether a call that failed with err must be repeated, because its coordinator
// was replaced or did not answer. The end of a term can cause any error.
func (t *term) shouldRetry(err error) bool {
	return err != nil && !errors.Is(err, protocol.ErrOutcome) &&
		(errors.Is(err, protocol.ErrStale) || errors.Is(err, protocol.ErrUnreachable) || t.hasEnded())
}

// retryInterval is the delay before a call is repeated to the same coordinator.
const retryInterval = 50 * time.Millisecond

// MaxMetadataCalls bounds the metadata calls that run or wait for a coordinator.
const MaxMetadataCalls = 1024

// call calls the coordinator. While there is none or it does not answer, call waits and retries,
// for Options.Redirected in total. retry means that an earlier try may have taken effect.
func (v *Volume) call(ctx context.Context, do func(ctx context.Context, t *term, retry bool) error) error {
	defer v.metadataCalls.Add(-1)
	if v.metadataCalls.Add(1) > MaxMetadataCalls {
		return fmt.Errorf("volume %s: %w", v.opts.Name, ErrBusy)
	}
	wait := waitBudget{left: v.opts.Redirected}
	t := v.term.Load()
	for retry := false; ; retry = true {
		for t.c == nil {
			if t.offline {
				return fmt.Errorf("volume %s: %w", v.opts.Name, ErrOffline)
			}
			if err := wait.forTerm(ctx, t, wait.left); err != nil {
				return fmt.Errorf("volume %s: %w", v.opts.Name, err)
			}
			t = v.term.Load()
		}
		limited, done := t.begin(ctx)
		err := do(limited, t, retry)
		done()
		if !t.shouldRetry(err) || ctx.Err() != nil {
			return err
		}
		if werr := wait.forTerm(ctx, t, retryInterval); werr != nil {
			return fmt.Errorf("volume %s: %w: %w", v.opts.Name, werr, err)
		}
		t = v.term.Load()
	}
}

// ErrEpochOver refuses a change that was meant for an earlier coordinator: see InEpoch.
var ErrEpochOver = fmt.Errorf("the volume has another coordinator by now: %w", unix.ECANCELED)

type epochKey struct{ volumeID string }

// InEpoch returns a context with which changes to a volume's files and attributes fail with ErrEpochOver once a
// later coordinator has taken over. Otherwise such a change is retried there, and may undo what that coordinator's
// node has done meanwhile. The limit holds for each Volume with that Options.ID, also if it is opened later.
func InEpoch(ctx context.Context, volumeID string, epoch uint64) context.Context {
	return context.WithValue(ctx, epochKey{volumeID}, epoch)
}

// checkEpoch enforces InEpoch.
func (v *Volume) checkEpoch(ctx context.Context, t *term) error {
	if last, limited := ctx.Value(epochKey{v.opts.ID}).(uint64); limited && t.epoch > last {
		return fmt.Errorf("volume %s: %w", v.opts.Name, ErrEpochOver)
	}
	return nil
}

// waitBudget is how long a call may still wait for a coordinator.
type waitBudget struct{ left time.Duration }

// forTerm waits until t has ended, for long at most. It returns ErrWaited when the budget is spent.
func (w *waitBudget) forTerm(ctx context.Context, t *term, long time.Duration) error {
	began := time.Now()
	timer := time.NewTimer(min(long, w.left))
	defer timer.Stop()
	select {
	case <-t.ended:
	case <-timer.C:
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", ErrWaited, ctx.Err())
	}
	if w.left -= time.Since(began); w.left <= 0 {
		return ErrWaited
	}
	return nil
}
