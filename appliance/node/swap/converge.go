package swap

import (
	"context"
	"errors"
	"time"

	"lunar/datapath/layout"
	"lunar/internal/clock"
)

// Copier writes the copy.
type Copier interface {
	// Copy makes ranges of the copy what they are in the image. If paced is set, it keeps to the move's rate.
	Copy(ctx context.Context, ranges []layout.Range, paced bool) error
	// Flush makes that durable.
	Flush() error
}

// A pass copies what has changed during the one before. If that does not shorten them, the move first gives up
// its rate, then slows the writers, and at last tries the swap anyway.
const (
	unpaceAfter = 1 // passes that were not shorter by a quarter
	slowAfter   = 2
	tryAfter    = 5

	shortPass = 30 * time.Millisecond // what follows it fits into a hold
	fewRanges = 4                     // are not worth another pass if they are small too
	fewBytes  = 1 << 20
)

// Slowed writers may change half as much as is copied, and at least minCredit each time. A copy that has stood
// still for copyStall slows nobody.
const (
	creditShare = 2
	minCredit   = 256 << 10
	copyStall   = 500 * time.Millisecond
)

// credit returns what each node may change until the next order, or 0 for anything.
func (l *Leader) credit() int64 {
	copied := l.copied.Swap(0)
	if copied > 0 {
		l.lastCopied = time.Now()
	}
	if !l.slowing.Load() || time.Since(l.lastCopied) > copyStall {
		return 0
	}
	writers := int64(0)
	for _, h := range l.holders {
		if h.writes {
			writers++
		}
	}
	return max(copied/creditShare, minCredit) / max(1, writers)
}

// CatchUp copies the changes in passes, until so little is left that a hold can take it. If it had to slow the
// writers, they stay so for the swap.
func (l *Leader) CatchUp(ctx context.Context, c Copier) error {
	var last time.Duration
	for stalls := 0; stalls < tryAfter; {
		began := time.Now()
		few, err := l.pass(ctx, c, stalls < unpaceAfter && !l.slowing.Load())
		took := time.Since(began)
		if err != nil || few || took <= shortPass {
			return err
		}
		if last > 0 && took > last*3/4 {
			stalls++
		}
		if last = took; stalls >= slowAfter {
			l.slow()
		}
	}
	return nil
}

func (l *Leader) slow() {
	l.slowing.Store(true)
	l.hasSlowed.Store(true)
}

// pass copies all changes up to now, and reports whether they were few.
func (l *Leader) pass(ctx context.Context, c Copier, paced bool) (few bool, err error) {
	var ranges []layout.Range
	take := func() error {
		if err := l.collect(ctx); err != nil {
			return err
		}
		ranges = l.backlog.Take()
		return nil
	}
	// A node that stays silent loses the changes after sessionIdle.
	for err = l.inTurn(ctx, take); err != nil; err = l.inTurn(ctx, take) {
		if errors.Is(err, ErrLost) || clock.Sleep(ctx, collectInterval) != nil {
			return false, err
		}
	}
	var bytes int64
	for _, r := range ranges {
		bytes += r.Len
	}
	few = len(ranges) <= fewRanges && bytes <= fewBytes
	return few, c.Copy(ctx, ranges, paced && !few)
}
