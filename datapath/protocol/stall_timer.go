package protocol

import (
	"slices"
	"time"

	"lunar/datapath/layout"
)

// minStallScan is the shortest time until a StallTimer fires, and its period while a write is stalled.
const minStallScan = 50 * time.Millisecond

// StallTimer schedules the scans of a PendingSet for stalled writes. It runs only while writes are in flight, and fires
// about once per StallAge while none stalls. Its owner serialises the calls, as for the PendingSet.
type StallTimer struct {
	// Fire is called on a goroutine of its own, and must lead to a Scan.
	Fire func()

	due     time.Time // zero if the timer is not set
	timer   *time.Timer
	stalled layout.Ranges // at the last Scan
}

// Watch makes sure that a scan follows at stallsAt. It only compares two times if an earlier write has set the timer.
func (t *StallTimer) Watch(stallsAt time.Time) {
	if t.due.IsZero() || stallsAt.Before(t.due) {
		t.set(stallsAt)
	}
}

func (t *StallTimer) set(at time.Time) {
	now := time.Now()
	wait := max(at.Sub(now), minStallScan)
	if !t.due.IsZero() && t.due.Sub(now) <= wait {
		return
	}
	t.due = now.Add(wait)
	if t.timer == nil {
		t.timer = time.AfterFunc(wait, t.Fire)
	} else {
		t.timer.Reset(wait)
	}
}

// HasStalled reports whether the last Scan has found a stalled write.
func (t *StallTimer) HasStalled() bool { return len(t.stalled) > 0 }

// Scan returns the ranges of the stalled writes in pending, and whether they have changed since the last Scan.
func (t *StallTimer) Scan(pending *PendingSet) (stalled layout.Ranges, changed bool) {
	stalled, next := pending.Stalled(time.Now())
	t.due = time.Time{}
	if !next.IsZero() {
		t.set(next)
	}
	changed = !slices.Equal(stalled, t.stalled)
	t.stalled = stalled
	return stalled, changed
}
