package mover

import (
	"fmt"
	"io"
	"testing"
	"time"

	"lunar/appliance/node/swap"
	"lunar/internal/memory"
)

func TestStallClock(t *testing.T) {
	givenUp := fmt.Errorf("%w: the flush was slow", swap.ErrGivenUp)
	var now time.Time
	var stall stallClock
	for _, attempt := range []struct {
		name    string
		took    time.Duration
		copied  int64
		failure error
		stalled time.Duration
	}{
		{"a short attempt", time.Second, 1 << 20, io.EOF, time.Second},
		{"a long wait", time.Hour, 0, io.EOF, time.Hour + time.Second},
		{"a slow copy", realWork, 1 << 20, io.EOF, 0},
		{"a fast copy", time.Second, realProgress, io.EOF, 0},
		{"the first swap, after a long copy", time.Hour, realProgress, givenUp, 0},
		{"the second swap", 2 * time.Minute, realProgress, givenUp, 2 * time.Minute},
		{"a new coordinator at the destination", time.Minute, 0, io.EOF, 3 * time.Minute},
		{"the third swap", 2 * time.Minute, 1 << 20, givenUp, 5 * time.Minute},
		{"a wait for memory", 4 * time.Minute, 0, fmt.Errorf("comparing: %w", memory.ErrBusy), 0},
	} {
		began := now
		now = now.Add(attempt.took)
		progress := stall.note(began, now, attempt.copied, attempt.failure)
		if got := now.Sub(stall.since); got != attempt.stalled || progress != (got == 0) {
			t.Errorf("%s: stalled for %v, want %v; progress: %t", attempt.name, got, attempt.stalled, progress)
		}
	}
}
