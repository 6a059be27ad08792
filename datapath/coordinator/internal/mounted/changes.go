package mounted

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// runChange runs fn under NamesMu, once per key of m. It waits for the barrier before it locks, so
// that nodes can attach in the meantime.
func (v *Volume) runChange(ctx context.Context, m protocol.Meta, fn func() error) (err error) {
	if err := v.Term.EnterEpoch(m.Epoch); err != nil {
		return err
	}
	defer v.Term.Exit(&err)
	if err := v.Term.AwaitBarrier(ctx); err != nil {
		return err
	}
	endTurn, err := v.turns.take(ctx, m.Key)
	if err != nil {
		return err
	}
	defer endTurn()
	v.NamesMu.Lock()
	defer v.NamesMu.Unlock()
	return UntilDone(func() error { return v.Once(m, fn) })
}

// ChangeAndExplain runs a change and prefixes its error with what and operation.
func (v *Volume) ChangeAndExplain(ctx context.Context, m protocol.Meta, what, operation string, fn func() error) error {
	return catalog.ExplainOf(what, operation, v.runChange(ctx, m, fn))
}

// ChangeImage runs a change of the image at p.
func (v *Volume) ChangeImage(ctx context.Context, m protocol.Meta, p, operation string, fn func() error) error {
	if err := filesystem.CheckPath(p); err != nil {
		return err
	}
	return v.ChangeAndExplain(ctx, m, "image "+p, operation, fn)
}

// ChangeSnapshot is ChangeImage for a snapshot.
func (v *Volume) ChangeSnapshot(ctx context.Context, m protocol.Meta, name, operation string, fn func() error) error {
	what := "snapshot " + name
	if err := protocol.CheckSnapshotName(name); err != nil {
		return catalog.ExplainOf(what, operation, err)
	}
	return v.ChangeAndExplain(ctx, m, what, operation, fn)
}

// ChangeEntry runs a change of the namespace at p and keeps its errno.
func (v *Volume) ChangeEntry(ctx context.Context, m protocol.Meta, p, operation string, fn func() error) error {
	if err := v.runChange(ctx, m, fn); err != nil {
		return fmt.Errorf("%s %q: %w", operation, p, err)
	}
	return nil
}

// ReadEntry runs fn, which reads the namespace at p, as a call of this term.
func (v *Volume) ReadEntry(p, operation string, fn func() error) (err error) {
	if err := v.Term.Enter(); err != nil {
		return err
	}
	defer v.Term.Exit(&err)
	if err := fn(); err != nil {
		return fmt.Errorf("%s %q: %w", operation, p, err)
	}
	return nil
}

// WithNamesLocked runs fn as a call that holds NamesMu, and explains its error.
func (v *Volume) WithNamesLocked(p, operation string, fn func() error) (err error) {
	if err := filesystem.CheckPathOrRecovered(p); err != nil {
		return err
	}
	if err := v.Term.Enter(); err != nil {
		return catalog.Explain(p, operation, err)
	}
	defer v.Term.Exit(&err)
	v.NamesMu.Lock()
	defer v.NamesMu.Unlock()
	return catalog.Explain(p, operation, fn())
}

// ErrRepeat makes runChange run its change again, which has waited in WithoutNames and done nothing.
var ErrRepeat = errors.New("the change has to be repeated")

// WithoutNames releases NamesMu, which the caller holds, for work that grows with an image. What the
// caller has learnt about the namespace may be outdated afterwards.
func (v *Volume) WithoutNames(work func() error) error {
	v.NamesMu.Unlock()
	defer v.NamesMu.Lock()
	return work()
}

// RepeatAfter is WithoutNames for a change that then starts anew.
func (v *Volume) RepeatAfter(work func() error) error {
	if err := v.WithoutNames(work); err != nil {
		return err
	}
	return ErrRepeat
}

// UntilDone calls try until it returns something other than ErrRepeat.
func UntilDone(try func() error) error {
	for {
		if err := try(); !errors.Is(err, ErrRepeat) {
			return err
		}
	}
}

// keyTurns lets the tries of one change run one after the other, also while they do not hold NamesMu.
type keyTurns struct {
	mu      sync.Mutex // guards running
	running map[protocol.Key]chan struct{}
}

// take waits until no other try with that key runs. The caller calls end after its own.
func (t *keyTurns) take(ctx context.Context, key protocol.Key) (end func(), err error) {
	if key == (protocol.Key{}) {
		return func() {}, nil
	}
	for {
		t.mu.Lock()
		ended, busy := t.running[key]
		if !busy {
			ended = make(chan struct{})
			if t.running == nil {
				t.running = map[protocol.Key]chan struct{}{}
			}
			t.running[key] = ended
		}
		t.mu.Unlock()
		if !busy {
			return func() { t.release(key) }, nil
		}
		select {
		case <-ended: // at the latest with the term
		case <-ctx.Done():
			return nil, fmt.Errorf("an earlier try is still running: %w: %w", unix.ETIMEDOUT, ctx.Err())
		}
	}
}

func (t *keyTurns) release(key protocol.Key) {
	t.mu.Lock()
	defer t.mu.Unlock()
	close(t.running[key])
	delete(t.running, key)
}
