package protocol

import (
	"sync/atomic"
	"time"

	"lunar/datapath/layout"
)

// PendingIO is one I/O in flight. Its owner embeds it and may reuse it after End.
type PendingIO struct {
	layout.Range
	next, prev *PendingIO
	seq        uint64
	stallsAt   time.Time    // zero unless it is a write
	aborted    *atomic.Bool // of a write; may be nil
}

// PendingSet tracks the I/Os in flight on one lane. Only the lane's thread may use it. Begin and
// End do not allocate.
type PendingSet struct {
	root   PendingIO // head of the circular list
	seq    uint64
	count  int
	drains []*drainWaiter
}

// drainWaiter waits for the I/Os in a range that began before it.
type drainWaiter struct {
	layout.Range
	before uint64
	left   int
	done   func()
}

// Begin adds f, before it is submitted.
func (fs *PendingSet) Begin(f *PendingIO, r layout.Range) {
	if fs.root.next == nil {
		fs.root.next, fs.root.prev = &fs.root, &fs.root
	}
	fs.seq++
	fs.count++
	f.Range, f.seq = r, fs.seq
	f.prev, f.next = fs.root.prev, &fs.root
	f.prev.next, fs.root.prev = f, f
}

// BeginWrite is Begin for a write, which counts as stalled from stallsAt, or once aborted is set. aborted may be nil.
func (fs *PendingSet) BeginWrite(f *PendingIO, r layout.Range, stallsAt time.Time, aborted *atomic.Bool) {
	fs.Begin(f, r)
	f.stallsAt = stallsAt
	f.aborted = aborted
}

// End removes f and completes the drains that waited only for it.
func (fs *PendingSet) End(f *PendingIO) {
	f.prev.next, f.next.prev = f.next, f.prev
	f.prev, f.next = nil, nil
	f.stallsAt = time.Time{}
	f.aborted = nil
	fs.count--
	if len(fs.drains) > 0 {
		fs.completeDrains(f)
	}
}

func (fs *PendingSet) completeDrains(f *PendingIO) {
	var finished []*drainWaiter
	kept := fs.drains[:0]
	for _, d := range fs.drains {
		if f.seq <= d.before && d.Overlaps(f.Range) {
			d.left--
		}
		if d.left > 0 {
			kept = append(kept, d)
		} else {
			finished = append(finished, d)
		}
	}
	clear(fs.drains[len(kept):])
	fs.drains = kept
	for _, d := range finished {
		d.done()
	}
}

// Drain calls done, once, when every I/O in r that is in flight now has ended: at once if none is.
func (fs *PendingSet) Drain(r layout.Range, done func()) {
	d := &drainWaiter{Range: r, before: fs.seq, done: done}
	for f := fs.root.next; f != nil && f != &fs.root; f = f.next {
		if f.Overlaps(r) {
			d.left++
		}
	}
	if d.left == 0 {
		done()
		return
	}
	fs.drains = append(fs.drains, d)
}

// Stalled returns the ranges of the writes that are stalled at now. next is the earliest time from which one of the
// writes counts as stalled, or zero if no write is in flight.
func (fs *PendingSet) Stalled(now time.Time) (stalled layout.Ranges, next time.Time) {
	set := layout.RangeSet{Limit: maxStalledRanges}
	for f := fs.root.next; f != nil && f != &fs.root; f = f.next {
		at := f.stallsAt
		if at.IsZero() {
			continue
		}
		if f.aborted != nil && f.aborted.Load() {
			at = now
		}
		if !at.After(now) {
			set.Add(f.Range)
		}
		if next.IsZero() || at.Before(next) {
			next = at
		}
	}
	return set.Take(), next
}

// Overlaps reports whether an I/O in r is in flight.
func (fs *PendingSet) Overlaps(r layout.Range) bool {
	for f := fs.root.next; f != nil && f != &fs.root; f = f.next {
		if f.Overlaps(r) {
			return true
		}
	}
	return false
}

// Count returns the number of I/Os in flight.
func (fs *PendingSet) Count() int { return fs.count }
