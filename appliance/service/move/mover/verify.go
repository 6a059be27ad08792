package mover

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"lunar/datapath/layout"
	"lunar/internal/clock"
)

// A move deletes its source, and it chooses what to copy by the source's extent map. If that map is incomplete, as
// after a failed metadata read, data is lost in one of two ways. The copier skips the range, and the copy has a hole.
// Or the copier reads the range, as for a thick image, and the source's layout answers with zeroes. So every hole of
// the copy and every hole of that layout is looked up in the source's file once more, without its extent map.

const (
	// holesPerQuery bounds the holes that are held in memory at a time.
	holesPerQuery = 4096
	// A write is logged when it ends, so a write that the disk holds back can be visible in the source long before it
	// is copied. The pauses between the rounds grow by settlePause, and add up to about a minute.
	settleRounds = 50
	settlePause  = 50 * time.Millisecond
)

// holeCheck compares the holes of a map with the source's file.
type holeCheck struct {
	name string // of the source, for messages
	size int64
	// mapped is the map. It tells whether off is allocated, and for how many bytes that stays so.
	mapped func(ctx context.Context, off int64) (mapped bool, n int64, err error)
	// findData describes the source, like coordinator.Coordinator.FindData.
	findData func(ctx context.Context, ranges []layout.Range) ([]layout.Range, error)
}

// verify checks the copy of source that the copier has made.
func (c *rangeCopier) verify(ctx context.Context, source sourcePoint) error {
	check := holeCheck{name: "the image", size: source.size}
	if source.snapshot != "" {
		check.name = "snapshot " + source.snapshot
	}
	check.findData = func(ctx context.Context, ranges []layout.Range) ([]layout.Range, error) {
		return c.attempt.coordinator.FindData(ctx, source.FileRef, ranges)
	}
	// The quick check comes last, and so catches up with what hosts have written during the slow check.
	for _, mapped := range []func(context.Context, int64) (bool, int64, error){c.mappedInCopy, c.readsFromDisk} {
		var err error
		check.mapped = mapped
		if c.leader == nil {
			err = check.verifyStatic(ctx)
		} else {
			err = check.verifyLive(ctx, func() error { return c.leader.CatchUp(ctx, c) })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *rangeCopier) mappedInCopy(ctx context.Context, off int64) (mapped bool, n int64, err error) {
	err = whileBusy(ctx, func() (err error) {
		mapped, n, err = c.to.AskMapped(off)
		return err
	})
	return mapped, n, cmp.Or(err, ctx.Err())
}

// readsFromDisk is false where the source's layout answers reads with zeroes.
func (c *rangeCopier) readsFromDisk(ctx context.Context, off int64) (reads bool, n int64, err error) {
	l := c.from.Layout()
	if l == nil {
		return false, 0, fmt.Errorf("image %s has no layout any more", c.from.Path())
	}
	e, ok := l.At(off)
	if !ok {
		return false, layout.MaxSize - off, nil
	}
	reads, end := !e.State.Zero(), off
	for e := range l.In(layout.Range{Off: off, Len: l.Size() - off}) {
		if e.State.Zero() == reads {
			break
		}
		end = e.End()
	}
	return reads, end - off, ctx.Err()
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
		if missing, err = c.missingIn(ctx, missing); err != nil || len(missing) == 0 {
			return err
		}
		if err := clock.Sleep(ctx, time.Duration(round)*settlePause); err != nil {
			return err
		}
	}
	return c.incomplete(missing)
}

// missingIn returns the parts of ranges in which the map has a hole and the source has data.
func (c holeCheck) missingIn(ctx context.Context, ranges []layout.Range) (missing []layout.Range, err error) {
	var holes []layout.Range
	query := func() error {
		found, err := c.findData(ctx, holes)
		missing = append(missing, found...)
		holes = holes[:0]
		return err
	}
	for _, r := range ranges {
		r = r.Align(layout.Sector)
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
	return fatal("the copy of %s lacks the data at offset %d; check the file systems of both volumes",
		c.name, missing[0].Off)
}
