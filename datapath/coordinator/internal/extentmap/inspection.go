package extentmap

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
)

// ErrCheckStopped ends a check before a planned handover. The unmount would wait for the kernel's current step, with all
// I/O paused, so StopMapReads waits for it instead.
var ErrCheckStopped = filesystem.NewSentinel("the check was stopped, because the volume's coordinator changes", unix.EBUSY)

// Inspect calls look with a context that ends with the term. look reads metadata that may be damaged or unreadable, so
// its error does not end the term.
func (reads *Reader) Inspect(ctx context.Context, look func(context.Context) error) error {
	if err := reads.term.Enter(); err != nil {
		return err
	}
	defer reads.term.Leave()
	inTerm, cancel := reads.term.Bound(ctx)
	defer cancel(nil)
	if !reads.beginInspection(&cancel) {
		return cmp.Or(reads.term.CheckActive(ctx), ErrCheckStopped)
	}
	defer reads.endInspection(&cancel)
	err := look(inTerm)
	if err != nil && errors.Is(context.Cause(inTerm), ErrCheckStopped) {
		err = ErrCheckStopped
	}
	return cmp.Or(reads.term.CheckActive(ctx), err)
}

// beginInspection registers a call of inspect, unless a handover is being prepared.
func (reads *Reader) beginInspection(cancel *context.CancelCauseFunc) bool {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	if reads.stopped != stopNoReads {
		return false
	}
	reads.inspections = append(reads.inspections, cancel)
	return true
}

func (reads *Reader) endInspection(cancel *context.CancelCauseFunc) {
	reads.mu.Lock()
	reads.inspections = slices.DeleteFunc(reads.inspections, func(c *context.CancelCauseFunc) bool {
		return c == cancel
	})
	reads.mu.Unlock()
	reads.announce()
}

func (reads *Reader) isInspected() bool {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	return len(reads.inspections) > 0
}
