package failover

import (
	"context"
	"errors"
	"maps"
	"sync"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// endQueue holds the ends of terms that no Participant will record: a term won while its volume
// went offline, for example. Until its end is recorded, such a term keeps every node from
// coordinating the volume. The queue has at most one entry per volume.
type endQueue struct {
	wake chan struct{}

	mu       sync.Mutex
	byVolume map[string]*unrecordedEnd
}

func newEndQueue() *endQueue {
	return &endQueue{wake: make(chan struct{}, 1), byVolume: map[string]*unrecordedEnd{}}
}

// release queues the release of a term in which nothing was mounted. t may be nil.
func (q *endQueue) release(t *elections.Term) {
	if t != nil {
		q.add(&unrecordedEnd{term: t})
	}
}

// add does not block. Of two terms of a volume only the later one can still be in force.
func (q *endQueue) add(end *unrecordedEnd) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if old := q.byVolume[end.term.Volume]; old == nil || old.sessionLost() || old.term.Epoch < end.term.Epoch {
		q.byVolume[end.term.Volume] = end
	}
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

func (q *endQueue) takeAll() map[string]*unrecordedEnd {
	q.mu.Lock()
	defer q.mu.Unlock()
	defer clear(q.byVolume)
	return maps.Clone(q.byVolume)
}

// sessionLost reports whether the term has ended with its session, and so needs no record.
func (end *unrecordedEnd) sessionLost() bool {
	select {
	case <-end.term.Lost():
		return true
	default:
		return false
	}
}

// ReleaseUnusedTerms gives back the terms that this node has won and does not use, until ctx ends.
// It retries while the database does not answer.
func (mgr *Manager) ReleaseUnusedTerms(ctx context.Context) {
	for clock.Sleep(ctx, stepRetry) == nil {
		select {
		case <-mgr.ends.wake:
		case <-ctx.Done():
			return
		}
		for id, end := range mgr.ends.takeAll() {
			if end.sessionLost() {
				continue
			}
			if err := end.record(ctx); errors.Is(err, store.ErrUnavailable) {
				mgr.ends.add(end)
			} else if err != nil && ctx.Err() == nil {
				mgr.deps.Log.Warn("cannot release an unused coordinator term", "volume", id, "error", err)
			}
		}
	}
}
