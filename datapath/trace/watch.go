package trace

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// ErrClosed means that the lanes have ended.
var ErrClosed = errors.New("trace: the lanes have ended")

// Tracer holds a LaneTimer for each lane and collects their counts.
type Tracer struct {
	origin time.Time
	on     atomic.Bool
	post   func(lane int, fn func()) error
	lanes  []*LaneTimer

	mu      sync.Mutex // guards what follows and serializes collect
	watches map[*Watch]struct{}
}

// New returns a disabled Tracer for the given number of lanes. post schedules a function on a lane
// and fails if the lane has ended. It is not called before the first Watch.
func New(lanes int, post func(lane int, fn func()) error) *Tracer {
	t := &Tracer{origin: time.Now(), post: post, watches: map[*Watch]struct{}{}}
	for range lanes {
		t.lanes = append(t.lanes, newLaneTimer(t))
	}
	return t
}

// Lane returns the timer of lane i.
func (t *Tracer) Lane(i int) *LaneTimer { return t.lanes[i] }

// SetEnabled switches the timing of commands on or off.
func (t *Tracer) SetEnabled(on bool) { t.on.Store(on) }

// Enabled reports whether commands are timed.
func (t *Tracer) Enabled() bool { return t.on.Load() }

// Watch accumulates the counts of all lanes from the time it is opened.
type Watch struct {
	tracer *Tracer
	report Report // guarded by tracer.mu
}

// Report holds the counts between two calls of Take.
type Report struct {
	Counts map[Key]*Counts
	Slow   []SlowCommand // slowest first; at most MaxSlow
	Missed uint64        // commands not timed because of MaxMarks
}

// Watch opens a Watch, which counts from the time of the return.
func (t *Tracer) Watch(ctx context.Context) (*Watch, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.collect(ctx); err != nil {
		return nil, err
	}
	w := &Watch{tracer: t, report: Report{Counts: map[Key]*Counts{}}}
	t.watches[w] = struct{}{}
	return w, nil
}

// Take returns the counts since the previous Take, or since the Watch was opened. The caller owns
// the result.
func (w *Watch) Take(ctx context.Context) (Report, error) {
	t := w.tracer
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.collect(ctx); err != nil {
		return Report{}, err
	}
	out := w.report
	w.report = Report{Counts: map[Key]*Counts{}}
	return out, nil
}

// Close stops the Watch.
func (w *Watch) Close() {
	w.tracer.mu.Lock()
	defer w.tracer.mu.Unlock()
	delete(w.tracer.watches, w)
}

// collect gathers from each lane the series that had counts at its first request.
func (t *Tracer) collect(ctx context.Context) error {
	for i, l := range t.lanes {
		left, err := t.collectBatch(ctx, i, l)
		for ; err == nil && left > 0; left -= maxBatch {
			_, err = t.collectBatch(ctx, i, l)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// collectBatch gathers one batch from a lane and returns the number of series that remain.
func (t *Tracer) collectBatch(ctx context.Context, i int, l *LaneTimer) (left int, err error) {
	h, err := t.requestBatch(ctx, i, l)
	if err != nil {
		return 0, err
	}
	t.distribute(&h)
	return h.left, nil
}

// countBatch is a part of a lane's counts.
type countBatch struct {
	keys   []Key
	counts []Counts
	slow   []SlowCommand
	missed uint64
	left   int
}

// requestBatch fetches a batch from a lane. If ctx ends first, that batch is lost.
func (t *Tracer) requestBatch(ctx context.Context, i int, l *LaneTimer) (countBatch, error) {
	answer := make(chan countBatch, 1)
	if err := t.post(i, func() { answer <- l.takeBatch() }); err != nil {
		return countBatch{}, fmt.Errorf("trace: lane %d: %w: %w", i, ErrClosed, err)
	}
	select {
	case h := <-answer:
		return h, nil
	case <-ctx.Done():
		return countBatch{}, fmt.Errorf("trace: lane %d does not answer: %w", i, ctx.Err())
	}
}

// maxBatch bounds the series that a lane copies before it resumes its work.
const maxBatch = 32

// takeBatch removes the counts of up to maxBatch series. It runs on the lane.
func (l *LaneTimer) takeBatch() countBatch {
	n := min(len(l.dirty), maxBatch)
	h := countBatch{keys: make([]Key, n), counts: make([]Counts, n), missed: l.missed, slow: l.slow.take(l.origin)}
	l.missed = 0
	for i, s := range l.dirty[:n] {
		h.keys[i], h.counts[i] = s.key, s.counts
		s.counts, s.dirty = Counts{}, false
	}
	l.dirty = slices.Delete(l.dirty, 0, n)
	h.left = len(l.dirty)
	return h
}

// distribute adds a batch to every Watch.
func (t *Tracer) distribute(h *countBatch) {
	for w := range t.watches {
		for i := range h.counts {
			key := h.keys[i]
			if len(w.report.Counts) >= len(t.lanes)*MaxSeries && w.report.Counts[key] == nil {
				key = Key{} // nobody takes the counts of this Watch
			}
			known := w.report.Counts[key]
			if known == nil {
				known = new(Counts)
				w.report.Counts[key] = known
			}
			known.Add(&h.counts[i])
		}
		w.report.Slow = keepSlowest(w.report.Slow, h.slow)
		w.report.Missed += h.missed
	}
}
