package load

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// OperationKind classifies an operation by the route that its issuer expects it to take.
type OperationKind string

// The kinds. PathLost marks commands that were resent after their path failed. TimerLag is not an
// operation but the lateness of this machine's timers, which limits the precision of all figures.
const (
	Direct     OperationKind = "direct"
	Redirected OperationKind = "redirected"
	Metadata   OperationKind = "metadata"
	PathLost   OperationKind = "path lost"
	TimerLag   OperationKind = "machine"
)

// Operations that take slowThreshold or longer are kept individually, the rest counted per bucket
// of time.
const (
	slowThreshold = 10 * time.Millisecond
	bucket        = 100 * time.Millisecond
)

// Operation is the timing of one command or request.
type Operation struct {
	Kind  OperationKind
	Path  string
	Start time.Time
	Took  time.Duration
}

// Ended returns the operation's end time.
func (o *Operation) Ended() time.Time { return o.Start.Add(o.Took) }

// LatencyLog records the durations and errors of operations. It is safe for concurrent use.
type LatencyLog struct {
	mu         sync.Mutex        // guards what follows
	slow       []Operation       // at or above slowThreshold
	fast       map[Operation]int // the rest, counted by rounded Start and Took
	counts     map[OperationKind]int
	overwrites map[string]uint64 // acknowledged, by path
	inFlight   map[*Operation]struct{}
	errors     []error
}

// NewLatencyLog returns an empty log.
func NewLatencyLog() *LatencyLog {
	return &LatencyLog{
		fast: map[Operation]int{}, counts: map[OperationKind]int{}, overwrites: map[string]uint64{},
		inFlight: map[*Operation]struct{}{},
	}
}

// Begin records the start of an operation. The caller must call End or Drop.
func (r *LatencyLog) Begin(kind OperationKind, path string) *Operation {
	o := &Operation{Kind: kind, Path: path, Start: time.Now()}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.inFlight[o] = struct{}{}
	return o
}

// Drop forgets an operation that has failed.
func (r *LatencyLog) Drop(o *Operation) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.inFlight, o)
}

// End records the completion of an operation, whose kind and path may have changed.
func (r *LatencyLog) End(o *Operation, kind OperationKind, path string) {
	r.Drop(o)
	r.Add(kind, path, o.Start)
}

// Add records an operation that has just ended.
func (r *LatencyLog) Add(kind OperationKind, path string, start time.Time) {
	o := Operation{kind, path, start, time.Since(start)}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts[kind]++
	if o.Took >= slowThreshold {
		r.slow = append(r.slow, o)
		return
	}
	o.Start, o.Took = start.Truncate(bucket), o.Took.Round(time.Millisecond)
	r.fast[o]++
}

// Fail records an I/O error.
func (r *LatencyLog) Fail(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.errors = append(r.errors, err)
}

// Errors returns the I/O and verification errors.
func (r *LatencyLog) Errors() []error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.errors)
}

// Count returns the number of completed operations of a kind.
func (r *LatencyLog) Count(kind OperationKind) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.counts[kind]
}

func (r *LatencyLog) addOverwrite(path string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.overwrites[path]++
}

// Overwrites returns the number of writes to allocated blocks that were acknowledged on a path.
func (r *LatencyLog) Overwrites(path string) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.overwrites[path]
}

// Longest returns the longest operation of a kind that was in flight between from and to. keep, if
// not nil, selects the paths. An unfinished operation counts with its duration so far.
func (r *LatencyLog) Longest(kind OperationKind, from, to time.Time, keep func(path string) bool) Operation {
	r.mu.Lock()
	defer r.mu.Unlock()
	var longest Operation
	consider := func(o Operation, end time.Time) {
		if o.Kind == kind && o.Took > longest.Took && end.After(from) && o.Start.Before(to) && (keep == nil || keep(o.Path)) {
			longest = o
		}
	}
	for _, o := range r.slow {
		consider(o, o.Ended())
	}
	for o := range r.inFlight {
		now := *o
		now.Took = time.Since(o.Start)
		consider(now, now.Ended())
	}
	for o := range r.fast {
		consider(o, o.Start.Add(bucket))
	}
	return longest
}

// Pending reports whether an operation on the path that began before the given time is in flight.
func (r *LatencyLog) Pending(path string, before time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for o := range r.inFlight {
		if o.Path == path && o.Start.Before(before) {
			return true
		}
	}
	return false
}

// First returns how long after from the first slow operation of a kind ended, or 0 if none did.
func (r *LatencyLog) First(kind OperationKind, from time.Time) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	var first time.Duration
	for _, o := range r.slow {
		if took := o.Ended().Sub(from); o.Kind == kind && took > 0 && (first == 0 || took < first) {
			first = took
		}
	}
	return first
}

// MeasureTimerLag records how late a short timer fires, until stop is closed.
func (r *LatencyLog) MeasureTimerLag(stop <-chan struct{}) {
	const beat = 5 * time.Millisecond
	for {
		start := time.Now()
		select {
		case <-stop:
			return
		case <-time.After(beat):
			r.Add(TimerLag, "", start.Add(beat))
		}
	}
}

// Summary describes the longest operation of each kind and the timer lag between from and to.
func (r *LatencyLog) Summary(from, to time.Time, keep func(path string) bool) string {
	var parts []string
	for _, kind := range []OperationKind{Direct, Redirected, Metadata, PathLost} {
		if o := r.Longest(kind, from, to, keep); o.Took > 0 {
			parts = append(parts, fmt.Sprintf("%s %v", kind, o.Took.Round(time.Millisecond)))
		}
	}
	late := r.Longest(TimerLag, from, to, nil).Took.Round(time.Millisecond)
	return fmt.Sprintf("longest: %s (this machine's timers were up to %v late)", strings.Join(parts, ", "), late)
}
