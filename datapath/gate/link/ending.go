package link

import (
	"context"
	"fmt"
	"sync"
)

// Ending is the part of a Session that deals with its end. It is for implementations of Session.
type Ending struct {
	ctx    context.Context
	cancel context.CancelCauseFunc

	mu      sync.Mutex // guards what follows
	failed  Queue
	failing bool // a goroutine empties failed
}

// NewEnding returns the Ending of a new session.
func NewEnding() *Ending {
	e := new(Ending)
	e.ctx, e.cancel = context.WithCancelCause(context.Background())
	return e
}

// End ends the session. The first reason stays.
func (e *Ending) End(reason error) { e.cancel(fmt.Errorf("%w: %w", ErrEnded, reason)) }

// Done implements Session.
func (e *Ending) Done() <-chan struct{} { return e.ctx.Done() }

// Err implements Session.
func (e *Ending) Err() error { return context.Cause(e.ctx) }

// Fail completes the requests with Err on another goroutine. The session must have ended.
func (e *Ending) Fail(batch ...*Request) {
	for _, r := range batch {
		r.Err = e.Err()
		e.completeLater(r)
	}
}

// completeLater completes a request that has its error, on another goroutine.
func (e *Ending) completeLater(r *Request) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.failed.Push(r)
	if !e.failing {
		e.failing = true
		go e.completeFailed()
	}
}

func (e *Ending) completeFailed() {
	for {
		var batch []*Request
		e.mu.Lock()
		for !e.failed.Empty() {
			batch = append(batch, e.failed.Pop())
		}
		e.failing = len(batch) > 0
		e.mu.Unlock()
		if len(batch) == 0 {
			return
		}
		Complete(batch)
	}
}
