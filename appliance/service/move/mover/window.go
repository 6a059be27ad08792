package mover

import (
	"context"

	"golang.org/x/sync/semaphore"
)

// A copy has pieces of up to maxPiece in flight, each of which counts at least as minPiece.
const (
	maxPiece    = 1 << 20
	minPiece    = 512 << 10
	maxInFlight = 8 << 20
)

// The copies of a node share a spare window, since first writes wait for a commit, and more of them at a time need
// fewer commits. It takes only a part of the buffer pool, which hosts need too.
const (
	maxSpare     = 24 << 20
	spareDivisor = 8
)

// copyWindow bounds the pieces that one copy has in flight.
type copyWindow struct {
	own   *semaphore.Weighted
	spare *semaphore.Weighted // may be nil; never waited for, since a slow copy may have all of it
}

func newCopyWindow() *copyWindow { return &copyWindow{own: semaphore.NewWeighted(maxInFlight)} }

func newSpareWindow(poolBytes int64) *semaphore.Weighted {
	return semaphore.NewWeighted(min(maxSpare, poolBytes/spareDivisor))
}

// enter waits for room for a piece. The caller calls leave when that is copied.
func (w *copyWindow) enter(ctx context.Context, p copyPiece) (leave func(), err error) {
	from, weight := w.own, min(maxPiece, max(minPiece, p.Len))
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case w.own.TryAcquire(weight):
	case w.spare != nil && !p.hole && w.spare.TryAcquire(maxPiece):
		from, weight = w.spare, maxPiece
	default:
		err = w.own.Acquire(ctx, weight)
	}
	return func() { from.Release(weight) }, err
}
