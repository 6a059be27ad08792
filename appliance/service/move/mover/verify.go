package mover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"lunar/datapath/layout"
	"lunar/internal/clock"
)

// A move deletes its source, and it chooses what to copy by the source's extent map. If that map is incomplete, as
// after a failed metadata read, the copier skips or discards data and nothing else notices. So each hole of a copy is
// looked up in the source's file once more, without its extent map. Blocks that the destination has preallocated
// around a write are no hole, so a loss that lies wholly within them escapes this check.

const (
	// checkSections is how many sections of a file are checked concurrently. Each hole costs two round trips.
	checkSections = 8
	// holesPerQuery bounds the holes of a section that are held in memory at a time.
	holesPerQuery = 4096
	// A write is logged when it ends, so a write that the disk holds back can be visible in the source long before it
	// is copied. The pauses between the rounds grow by settlePause, and add up to about a minute.
	settleRounds = 50
	settlePause  = 50 * time.Millisecond
)

var errIncompleteCopy = errors.New("the copy is incomplete")

// holeCheck compares the holes of a copy with its source.
type holeCheck struct {
	name string // of the source, for messages
	size int64
	// mapped describes the copy, like volume.Image.AskMapped.
	mapped func(ctx context.Context, off int64) (mapped bool, n int64, err error)
	// findData describes the source, like coordinator.Comparer.FindData.
	findData func(ctx context.Context, ranges []layout.Range) ([]layout.Range, error)
}

// verify checks the copy of source that the copier has made. For the image itself it also catches up with the hosts.
func (c *rangeCopier) verify(ctx context.Context, source sourcePoint) (err error) {
	a := c.attempt
	check := holeCheck{name: "the image", size: source.size, mapped: c.mappedInCopy}
	if source.snapshot != "" {
		check.name = "snapshot " + source.snapshot
	}
	check.findData = func(ctx context.Context, ranges []layout.Range) ([]layout.Range, error) {
		return a.coordinator.Comparer.FindData(ctx, source.FileRef, ranges)
	}
	if c.leader == nil {
		err = check.verifyStatic(ctx)
	} else {
		err = check.verifyLive(ctx, func() error { return c.leader.CatchUp(ctx, c) })
	}
	if !errors.Is(err, errIncompleteCopy) {
		return err
	}
	// A write that has timed out can land late, in no log. The next attempt compares the image anew, and finds it.
	if c.leader != nil && !a.missedData {
		a.missedData = true
		return err
	}
	return fatal("%v; check the file systems of both volumes", err)
}

func (c *rangeCopier) mappedInCopy(ctx context.Context, off int64) (mapped bool, n int64, err error) {
	err = whileBusy(ctx, func() (err error) {
		mapped, n, err = c.to.AskMapped(off)
		return err
	})
	return mapped, n, cmp.Or(err, ctx.Err())
}

// verifyStatic checks the copy of a source that does not change.
func (c holeCheck) verifyStatic(ctx context.Context) error {
	missing, err := c.missingIn(ctx, []layout.Range{{Len: c.size}})
	if err == nil && len(missing) > 0 {
		return c.incomplete(missing)
	}
	return err
}

// verifyLive checks the copy of a source that hosts write. catchUp copies their writes so far. Each round looks only at
// what the previous round missed, so the check ends however fast the hosts write.
func (c holeCheck) verifyLive(ctx context.Context, catchUp func() error) (err error) {
	missing := []layout.Range{{Len: c.size}}
	for round := range settleRounds {
		if err := catchUp(); err != nil {
			return err
		}
		if missing, err = c.missingIn(ctx, missing); err != nil {
			return err
		}
		if len(missing) == 0 {
			return catchUp() // the check may have taken long
		}
		if err := clock.Sleep(ctx, time.Duration(round)*settlePause); err != nil {
			return err
		}
	}
	return c.incomplete(missing)
}

// missingIn returns the parts of ranges in which the copy has a hole and the source has data, in order.
func (c holeCheck) missingIn(ctx context.Context, ranges []layout.Range) ([]layout.Range, error) {
	group, ctx := errgroup.WithContext(ctx)
	length := layout.Sectors((c.size + checkSections - 1) / checkSections)
	missing := make([][]layout.Range, checkSections)
	for i := range missing {
		group.Go(func() (err error) {
			missing[i], err = c.missingInSection(ctx, ranges, layout.Range{Off: int64(i) * length, Len: length})
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	return slices.Concat(missing...), nil
}

func (c holeCheck) missingInSection(
	ctx context.Context, ranges []layout.Range, section layout.Range,
) (missing []layout.Range, err error) {
	var holes []layout.Range
	query := func() error {
		found, err := c.findData(ctx, holes)
		missing = append(missing, found...)
		holes = holes[:0]
		return err
	}
	for _, r := range ranges {
		r = r.Align(layout.Sector).Intersect(section)
		for off := r.Off; off < r.End(); {
			mapped, n, err := c.mapped(ctx, off)
			if err != nil {
				return nil, err
			}
			n = min(n, r.End()-off)
			if !mapped {
				holes = append(holes, layout.Range{Off: off, Len: n})
			}
			if len(holes) == holesPerQuery {
				if err := query(); err != nil {
					return nil, err
				}
			}
			off += n
		}
	}
	if len(holes) > 0 {
		err = query()
	}
	return missing, err
}

func (c holeCheck) incomplete(missing []layout.Range) error {
	return fmt.Errorf("%w: %s has data at offset %d that was not copied", errIncompleteCopy, c.name, missing[0].Off)
}
