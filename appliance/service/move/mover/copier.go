package mover

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/node/swap"
	"lunar/appliance/service/images"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/volume"
	"lunar/internal/clock"
)

const (
	checkpointInterval = 2 * time.Second
	// A piece for which the node has no buffer or no room in a queue is tried again.
	busyTries = 500
	busyPause = 10 * time.Millisecond
)

// rangeCopier copies ranges from a file of the source to one of the destination, and holes as holes.
// It implements swap.Copier.
type rangeCopier struct {
	attempt  *moveAttempt
	from, to *volume.Image
	leader   *swap.Leader // may be nil
	solid    bool         // holes are written as zeroes
	// checkpoint is told now and then up to where the copy is durable. It may be nil.
	checkpoint func(ctx context.Context, position int64) error

	space     images.SpaceAllowance
	unflushed atomic.Bool
}

// copyPiece is a range that is all data, or all hole.
type copyPiece struct {
	layout.Range
	hole bool
}

// pieces cuts ordered ranges, as far as they lie in the file.
func (c *rangeCopier) pieces(ranges []layout.Range) func(yield func(copyPiece) bool) {
	whole := layout.Range{Len: layout.Sectors(c.from.Size())}
	return func(yield func(copyPiece) bool) {
		for _, r := range ranges {
			r = r.Align(layout.Sector).Intersect(whole)
			for off := r.Off; off < r.End(); {
				mapped, n := c.mappedAt(off)
				if mapped {
					n = min(n, maxPiece-off%maxPiece)
				}
				p := copyPiece{layout.Range{Off: off, Len: min(layout.Sectors(n), r.End()-off)}, !mapped}
				if off = p.End(); !yield(p) {
					return
				}
			}
		}
	}
}

func (c *rangeCopier) mappedAt(off int64) (mapped bool, n int64) {
	if c.solid {
		return true, maxPiece
	}
	known := func(s layout.State) bool { return s != layout.Withheld }
	if l := c.from.Layout(); l != nil && l.Is(layout.Range{Off: off, Len: 1}, known) {
		return c.from.Mapped(off)
	}
	return c.from.MappedAt(off)
}

// Copy implements swap.Copier. When it returns, none of its writes is under way.
func (c *rangeCopier) Copy(ctx context.Context, ranges []layout.Range, paced bool) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	window, saved := newCopyWindow(), time.Now()
	if paced {
		window.spare = c.attempt.svc.spareWindow
	}
	var running sync.WaitGroup
	for p := range c.pieces(ranges) {
		if c.checkpoint != nil && time.Since(saved) >= checkpointInterval {
			running.Wait()
			if err := c.saveUpTo(ctx, p.Off); err != nil {
				fail(err)
			}
			saved = time.Now()
		}
		if paced && !p.hole && c.attempt.pacer.Wait(ctx, p.Len) != nil {
			break
		}
		leave, err := window.enter(ctx, p)
		if err != nil {
			break
		}
		running.Go(func() {
			defer leave()
			if err := c.copyPiece(ctx, p); err != nil {
				fail(err)
			}
		})
	}
	running.Wait()
	return context.Cause(ctx)
}

// saveUpTo stores a checkpoint, unless a piece before it has failed.
func (c *rangeCopier) saveUpTo(ctx context.Context, position int64) error {
	if err := errors.Join(ctx.Err(), c.Flush()); err != nil {
		return err
	}
	return c.checkpoint(ctx, position)
}

func (c *rangeCopier) copyPiece(ctx context.Context, p copyPiece) (err error) {
	var bytes int64
	if p.hole {
		err = whileBusy(ctx, func() error { return c.to.Discard(p.Off, p.Len) })
	} else {
		bytes = p.Len
		room := func(needed int64) (int64, error) { return c.room(ctx, needed) }
		err = c.space.Spend(max(bytes, c.attempt.to.volume.AllocationUnit()), room, func() error {
			return whileBusy(ctx, func() error { return c.from.CopyTo(c.to, p.Off, int(p.Len)) })
		})
	}
	c.unflushed.Store(true)
	if errors.Is(err, unix.ENOSPC) {
		return fatal("volume %s is full", c.attempt.to.volume.Name())
	}
	if err != nil {
		return err
	}
	if c.attempt.done.Add(bytes); c.leader != nil {
		c.leader.Copied(volume.CopyCost(bytes))
	}
	return nil
}

// whileBusy repeats an operation for which the node has no buffer or no room in a queue.
func whileBusy(ctx context.Context, operation func() error) error {
	err := operation()
	for i := 0; i < busyTries && errors.Is(err, unix.EAGAIN) && clock.Sleep(ctx, busyPause) == nil; i++ {
		err = operation()
	}
	return err
}

// Flush implements swap.Copier.
func (c *rangeCopier) Flush() error {
	if !c.unflushed.Load() {
		return nil
	}
	err := c.to.Sync()
	c.unflushed.Store(err != nil)
	return err
}

// room returns the bytes that the destination has free beyond its reserve, and ends the move if that is too little.
func (c *rangeCopier) room(ctx context.Context, needed int64) (int64, error) {
	a := c.attempt
	var free, reserve, room int64
	enough, err := filesystem.AwaitFreeSpace(ctx, func() (bool, error) {
		space, err := a.to.io.Space(ctx)
		if err != nil {
			return false, err
		}
		free = space.Free
		reserve = images.Reserve(space.Size)
		room = free - reserve - maxInFlight // a margin, since other copies have writes in flight too
		return room >= needed, nil
	})
	if err != nil {
		return 0, err
	}
	if !enough {
		return 0, fatal("volume %s is full: it has %s free, and reserves %s for its own images",
			a.to.volume.Name(), api.RoundSize(free), api.RoundSize(reserve))
	}
	return room, nil
}
