package uring

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// Engine is a set of rings that share a buffer pool and a file table.
type Engine struct {
	opts        Options
	started     time.Time
	pool        *Pool
	socketPools socketPools
	rings       []*Ring
	files       indexAllocator
	queues      deviceQueues
	discards    discardWorker

	closing  sync.Once
	closeErr error
}

// Open starts an engine. Close ends it.
func Open(o Options) (*Engine, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	o = o.withDefaults()
	if err := o.clampFiles(); err != nil {
		return nil, err
	}
	pool, err := newPool(o.PoolBytes)
	if err != nil {
		return nil, err
	}
	e := &Engine{opts: o, started: time.Now(), pool: pool, files: indexAllocator{size: int32(o.Files)}}
	pool.addCaches(o.Rings)
	if err := e.startRings(); err != nil {
		return nil, errors.Join(err, e.Close(context.Background()))
	}
	return e, nil
}

// startRings starts the rings in parallel, because each takes a while to register a large pool. After an error,
// e.rings has the rings that did start.
func (e *Engine) startRings() error {
	rings := make([]*Ring, e.opts.Rings)
	errs := make([]error, len(rings))
	var all sync.WaitGroup
	for i := range rings {
		clock := clockOf(&e.opts, i)
		all.Go(func() {
			var err error
			if rings[i], err = startRing(e, i, clock); err != nil {
				errs[i] = fmt.Errorf("uring: ring %d: %w", i, err)
			}
		})
		if i == 0 {
			all.Wait() // the first ring allocates the pool's pages
		}
	}
	all.Wait()
	e.rings = slices.DeleteFunc(rings, func(r *Ring) bool { return r == nil })
	return cmp.Or(errs...)
}

// Rings returns the number of rings.
func (e *Engine) Rings() int { return len(e.rings) }

// Ring returns ring i, counted from 0.
func (e *Engine) Ring(i int) *Ring { return e.rings[i] }

// Pool returns the buffer pool that all rings share.
func (e *Engine) Pool() *Pool { return e.pool }

// now reads the engine's monotonic clock.
func (e *Engine) now() time.Duration { return time.Since(e.started) }

// onEachRing runs fn on each ring's thread in turn and waits for it. It skips stopped rings.
func (e *Engine) onEachRing(fn func(*Ring) error) error {
	var all error
	for _, r := range e.rings {
		done := make(chan error, 1)
		if r.mail.post(func() { done <- fn(r) }, true) == nil {
			all = errors.Join(all, <-done)
		}
	}
	return all
}

// Close refuses new work, waits for the submitted operations, closes the attached sockets and stops
// the threads. If ctx ends first, it cancels the remaining operations. Those that cannot be
// cancelled are abandoned after Options.Grace: their buffers are never reused and Close returns an
// error. The pool's buffers are invalid afterwards. A second call returns the result of the first.
// Close must not be called from a callback.
func (e *Engine) Close(ctx context.Context) error {
	e.closing.Do(func() { e.closeErr = e.stopRings(ctx) })
	return e.closeErr
}

func (e *Engine) stopRings(ctx context.Context) error {
	for _, r := range e.rings {
		r.beginClose()
	}
	for _, r := range e.rings {
		select {
		case <-r.stopped:
		case <-ctx.Done():
			r.beginAbort()
			<-r.stopped
		}
	}
	e.discards.stop(ctx)
	var all error
	for _, r := range e.rings {
		all = errors.Join(all, r.closeErr)
	}
	return errors.Join(all, e.pool.close())
}

// indexAllocator allocates the entries of the file table.
type indexAllocator struct {
	mu   sync.Mutex // guards what follows
	size int32
	used int32   // the indexes below this were allocated at least once
	free []int32 // released indexes
}

// acquire returns a free index, or false if the table is full.
func (x *indexAllocator) acquire() (int32, bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	n := len(x.free)
	switch {
	case n > 0:
	case x.used < x.size:
		x.used++
		return x.used - 1, true
	default:
		return 0, false
	}
	i := x.free[n-1]
	x.free = x.free[:n-1]
	return i, true
}

func (x *indexAllocator) release(i int32) {
	x.mu.Lock()
	x.free = append(x.free, i)
	x.mu.Unlock()
}
