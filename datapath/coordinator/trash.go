package coordinator

import (
	"context"
	"time"

	"lunar/datapath/filesystem"
	"lunar/internal/clock"
)

// trashRetry is the delay before another look at a deleted file that is still open.
const trashRetry = 200 * time.Millisecond

// emptyTrashSoon frees deleted files in the background, once the barrier has passed.
func (c *Coordinator) emptyTrashSoon() {
	if !c.trashDue.CompareAndSwap(false, true) {
		return
	}
	c.term.Go(func() {
		ctx := c.term.Ctx
		if c.term.AwaitBarrier(ctx) != nil {
			return
		}
		c.trashMu.Lock()
		defer c.trashMu.Unlock()
		c.trashDue.Store(false)
		if err := c.emptyTrash(ctx); err != nil && ctx.Err() == nil {
			c.opts.Log.Warn("cannot free the space of deleted files until the next deletion",
				"device", c.dev.Path, "err", err)
		}
	})
}

// emptyTrash sweeps the trash until no open file is left in it.
func (c *Coordinator) emptyTrash(ctx context.Context) error {
	for {
		open, err := c.fs.SweepTrash(ctx)
		c.unshare.recheckPostponed(open)
		if c.trashInherited.Swap(false) {
			for _, im := range c.images.all() {
				c.unshare.recheckImage(im)
			}
		}
		if err != nil || len(open) == 0 {
			return err
		}
		c.fs.CrashPoint("trash open")
		if err := clock.Sleep(ctx, trashRetry); err != nil {
			return err
		}
	}
}

// resumeTrash frees what earlier terms have left in the trash. Images that are opened meanwhile may
// still share blocks with that.
func (c *Coordinator) resumeTrash() {
	if names, _ := c.fs.Names(filesystem.TrashFolder); len(names) == 0 {
		return
	}
	c.trashInherited.Store(true)
	c.emptyTrashSoon()
}
