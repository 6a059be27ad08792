package coordinator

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

// EstimateCheck predicts how long an offline check of the file system would take. It waits for no extent map.
func (c *Coordinator) EstimateCheck(ctx context.Context) (e filesystem.CheckEstimate, err error) {
	err = c.inspect(ctx, func(ctx context.Context) (err error) {
		e, err = c.fs.EstimateCheck(ctx)
		return err
	})
	return e, err
}

// PlanScrub returns nil if Scrub is expected to check everything. It waits for no extent map.
func (c *Coordinator) PlanScrub(ctx context.Context) error { return c.inspect(ctx, c.fs.PlanScrub) }

// Scrub checks the file system while it is in use, and fails when the term ends. After an error, r has the findings so
// far. It returns filesystem.ErrUnsupported if the kernel or the file system does not allow an online check.
func (c *Coordinator) Scrub(ctx context.Context, progress filesystem.ProgressFunc) (r filesystem.ScrubResult, err error) {
	err = c.inspect(ctx, func(ctx context.Context) (err error) {
		r, err = c.fs.Scrub(ctx, progress)
		return err
	})
	return r, err
}

// inspect calls look with a context that ends with the term. look reads metadata that may be damaged or unreadable, so
// its error does not end the term.
func (c *Coordinator) inspect(ctx context.Context, look func(context.Context) error) error {
	if err := c.term.Enter(); err != nil {
		return err
	}
	defer c.term.Leave()
	inTerm, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(c.term.Ctx, func() { cancel(nil) })() //nolint:contextcheck // a second cause for the end of ctx
	if !c.maps.beginInspection(&cancel) {
		return cmp.Or(c.term.CheckActive(ctx), ErrCheckStopped)
	}
	defer c.maps.endInspection(&cancel)
	err := look(inTerm)
	if err != nil && errors.Is(context.Cause(inTerm), ErrCheckStopped) {
		err = ErrCheckStopped
	}
	return cmp.Or(c.term.CheckActive(ctx), err)
}

// beginInspection registers a call of inspect, unless a handover is being prepared.
func (reads *mapReads) beginInspection(cancel *context.CancelCauseFunc) bool {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	if reads.stopped != stopNoReads {
		return false
	}
	reads.inspections = append(reads.inspections, cancel)
	return true
}

func (reads *mapReads) endInspection(cancel *context.CancelCauseFunc) {
	reads.mu.Lock()
	reads.inspections = slices.DeleteFunc(reads.inspections, func(c *context.CancelCauseFunc) bool { return c == cancel })
	reads.mu.Unlock()
	reads.announce()
}

func (reads *mapReads) isInspected() bool {
	reads.mu.Lock()
	defer reads.mu.Unlock()
	return len(reads.inspections) > 0
}
