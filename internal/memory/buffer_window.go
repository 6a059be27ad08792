package memory

import (
	"context"
	"sync/atomic"
)

const (
	// OwnBuffers is what a BufferWindow may have in flight however little memory is free.
	OwnBuffers = 5 << 20

	borrowedDivisor = 2 // all windows share this part of a budget
)

// BufferWindow bounds the buffers that one transfer has in flight. Beyond OwnBuffers it borrows from the budget, up to
// an equal share with the other windows that have requests. A request never waits for another transfer, so two nodes
// that send to each other cannot deadlock. It is safe for concurrent use.
type BufferWindow struct {
	budget *Budget
	turn   chan struct{} // holds the token of the first waiter, so that requests are served in order

	shortages     atomic.Int64
	own, borrowed int64 // guarded by the budget's mu
}

// NewBufferWindow returns a window without requests. It needs no closing.
func (b *Budget) NewBufferWindow() *BufferWindow {
	return &BufferWindow{budget: b, turn: make(chan struct{}, 1)}
}

// Acquire waits until the transfer may use n more bytes, which must be positive. Its only request may have any size.
// The caller must not wait for a second request before it has called release.
func (w *BufferWindow) Acquire(ctx context.Context, n int64) (release func(), err error) {
	select {
	case w.turn <- struct{}{}:
		defer func() { <-w.turn }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	b := w.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	var own, borrowed int64
	err = b.await(ctx, func() bool {
		switch {
		case w.own == 0 || w.own+n <= OwnBuffers:
			own = n
		case w.mayBorrow(HeapFactor * n):
			borrowed = HeapFactor * n
		default:
			w.shortages.Add(1)
		}
		return own+borrowed > 0
	})
	if err != nil {
		return nil, err
	}
	w.add(own, borrowed)
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		w.add(-own, -borrowed)
		b.changed.Broadcast()
	}, nil
}

// Shortages returns a count that rises whenever a request finds no memory.
func (w *BufferWindow) Shortages() int64 { return w.shortages.Load() }

// mayBorrow is called only for a window that has requests.
func (w *BufferWindow) mayBorrow(n int64) bool {
	b := w.budget
	all := b.size / borrowedDivisor
	return n <= min(b.free(), all-b.borrowed, all/b.windows-w.borrowed)
}

func (w *BufferWindow) add(own, borrowed int64) {
	b := w.budget
	if w.own+w.borrowed == 0 {
		b.windows++
	}
	w.own += own
	w.borrowed += borrowed
	b.borrowed += borrowed
	if w.own+w.borrowed == 0 {
		b.windows--
	}
}
