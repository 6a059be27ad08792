package events

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/internal/clock"
)

// retryPause is the delay after a write to the database has failed.
const retryPause = time.Second

// queueLimits bounds a writeQueue.
type queueLimits struct {
	waiting int           // items
	batch   int           // items in one write
	pause   time.Duration // after the queue was emptied, so that batches form
}

// writeQueue holds items until the database has them. After a failure it repeats the same batch
// under the same ID, because the write may have taken effect.
type writeQueue[T any] struct {
	limits queueLimits
	write  func(ctx context.Context, id string, batch []T) error
	wake   chan struct{}

	dropped atomic.Uint64

	writer chan struct{} // a lock that guards id and size, and serializes write
	id     string
	size   int // of the batch at the head of items; 0: none is begun

	mu    sync.Mutex // guards items
	items []T
}

func newWriteQueue[T any](limits queueLimits, write func(context.Context, string, []T) error) *writeQueue[T] {
	return &writeQueue[T]{limits: limits, write: write, wake: make(chan struct{}, 1), writer: make(chan struct{}, 1)}
}

// add queues an item without waiting. It reports false if the queue is full.
func (q *writeQueue[T]) add(item T) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.items) >= q.limits.waiting {
		q.dropped.Add(1)
		return false
	}
	q.items = append(q.items, item)
	select {
	case q.wake <- struct{}{}:
	default:
	}
	return true
}

// run writes items as they come, until ctx ends.
func (q *writeQueue[T]) run(ctx context.Context, log *slog.Logger) {
	for {
		select {
		case <-q.wake:
		case <-ctx.Done():
			return
		}
		err := q.flush(ctx)
		if err != nil && ctx.Err() == nil {
			log.Warn("cannot write log entries to the cluster database; they remain queued", "error", err)
		}
		for err != nil && clock.Sleep(ctx, retryPause) == nil {
			err = q.flush(ctx)
		}
		_ = clock.Sleep(ctx, q.limits.pause)
	}
}

// flush writes the items that were queued before the call.
func (q *writeQueue[T]) flush(ctx context.Context) error {
	select {
	case q.writer <- struct{}{}:
		defer func() { <-q.writer }()
	case <-ctx.Done():
		return ctx.Err()
	}
	q.mu.Lock()
	left := q.items
	q.mu.Unlock()
	for len(left) > 0 {
		if q.size == 0 {
			q.id, q.size = store.NewID(), min(len(left), q.limits.batch)
		}
		limited, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
		err := q.write(limited, q.id, left[:q.size])
		cancel()
		if err != nil {
			return err
		}
		q.mu.Lock()
		q.items, left, q.size = q.items[q.size:], left[q.size:], 0
		q.mu.Unlock()
	}
	return nil
}

// Run writes the queued events and audit entries to the database until ctx ends.
func (rec *Recorder) Run(ctx context.Context) {
	var all sync.WaitGroup
	for _, section := range rec.audit {
		all.Go(func() { section.queue.run(ctx, rec.log) })
	}
	rec.queue.run(ctx, rec.log)
	all.Wait()
}

// Flush writes what is queued. A node that stops calls it after Run has ended.
func (rec *Recorder) Flush(ctx context.Context) error {
	err := rec.queue.flush(ctx)
	for _, section := range rec.audit {
		err = errors.Join(err, section.queue.flush(ctx))
	}
	return err
}

// Dropped counts the events that reached only this node's log, because too many were waiting for the database.
func (rec *Recorder) Dropped() uint64 { return rec.queue.dropped.Load() }
