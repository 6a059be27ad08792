package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// errRepeat makes runChange run its change again, which has waited in withoutNames and done nothing.
var errRepeat = errors.New("the change has to be repeated")

// withoutNames releases namesMu, which the caller holds, for work that grows with an image. What the
// caller has learnt about the namespace may be outdated afterwards.
func (c *Coordinator) withoutNames(work func() error) error {
	c.namesMu.Unlock()
	defer c.namesMu.Lock()
	return work()
}

// repeatAfter is withoutNames for a change that then starts anew.
func (c *Coordinator) repeatAfter(work func() error) error {
	if err := c.withoutNames(work); err != nil {
		return err
	}
	return errRepeat
}

// untilDone calls try until it returns something other than errRepeat.
func untilDone(try func() error) error {
	for {
		if err := try(); !errors.Is(err, errRepeat) {
			return err
		}
	}
}

// keyTurns lets the tries of one change run one after the other, also while they do not hold namesMu.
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
