package coordinator

import (
	"context"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// rangeLocks lets operations wait for their turn in the image's table. image.mu guards it.
type rangeLocks struct {
	im      *image
	waiting map[*protocol.Op]chan struct{} // closed when the operation has its range
}

// acquire waits until op has its range.
func (rl *rangeLocks) acquire(ctx context.Context, op *protocol.Op) error {
	rl.im.mu.Lock()
	ready := rl.enqueue(op)
	rl.im.mu.Unlock()
	return rl.awaitRange(ctx, op, ready)
}

// enqueue queues op for its range, and returns a channel for awaitRange. The caller holds image.mu.
func (rl *rangeLocks) enqueue(op *protocol.Op) <-chan struct{} {
	ready := make(chan struct{})
	rl.waiting[op] = ready
	rl.wake(rl.im.table.Begin(op))
	return ready
}

// awaitRange is the second half of acquire. It releases op if it fails.
func (rl *rangeLocks) awaitRange(ctx context.Context, op *protocol.Op, ready <-chan struct{}) error {
	select {
	case <-ready:
		return rl.checkOpen(op)
	case <-rl.im.c.term.Ctx.Done():
		rl.release(op)
		return term.ErrEnded
	case <-ctx.Done():
		rl.release(op)
		return fmt.Errorf("wait for a range of the image: %w: %w", unix.ETIMEDOUT, ctx.Err())
	}
}

// checkOpen releases op and fails if the image has been closed: its blocks may belong to another
// file by now.
func (rl *rangeLocks) checkOpen(op *protocol.Op) error {
	rl.im.mu.Lock()
	gone := rl.im.closed
	rl.im.mu.Unlock()
	if !gone {
		return nil
	}
	rl.release(op)
	return fmt.Errorf("image %d was closed: %w", rl.im.id, ErrNotFound)
}

func (rl *rangeLocks) wake(admitted []*protocol.Op) {
	for _, op := range admitted {
		rl.im.addresses.forgetFor(op)
		rl.im.cached.begin(op)
		close(rl.waiting[op])
		delete(rl.waiting, op)
	}
}

func (rl *rangeLocks) release(op *protocol.Op) {
	rl.im.mu.Lock()
	defer rl.im.mu.Unlock()
	rl.releaseLocked(op)
}

// releaseLocked is release for a caller that holds image.mu.
func (rl *rangeLocks) releaseLocked(op *protocol.Op) {
	delete(rl.waiting, op)
	rl.im.cached.end(op)
	rl.wake(rl.im.table.End(op))
}

// withShared runs fn while it holds r shared, which keeps changes out.
func (rl *rangeLocks) withShared(ctx context.Context, r layout.Range, fn func() error) error {
	op := &protocol.Op{Range: r}
	if err := rl.acquire(ctx, op); err != nil {
		return err
	}
	defer rl.release(op)
	return fn()
}

// maxFrozenExtents bounds the extents that are read in one freezeMapping, and so the time for which
// it holds I/O. It exceeds the number of blocks in a region.
const maxFrozenExtents = 4096

// freezeMapping runs fn while nobody else changes which blocks r has. Nothing is recalled: holders
// go on reading and overwriting.
func (rl *rangeLocks) freezeMapping(ctx context.Context, r layout.Range, fn func() error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	op := &protocol.Op{Range: r, Change: true, Recalls: protocol.FromNobody}
	if err := rl.acquire(ctx, op); err != nil {
		return err
	}
	defer rl.release(op)
	return fn()
}
