package coordinator

import "lunar/datapath/filesystem"

// emptyTrashSoon frees deleted files in the background, once the barrier has passed.
func (c *Coordinator) emptyTrashSoon() {
	if !c.trashDue.CompareAndSwap(false, true) {
		return
	}
	c.term.background.Go(func() {
		ctx := c.term.ctx
		if c.term.awaitBarrier(ctx) != nil {
			return
		}
		c.trashMu.Lock()
		defer c.trashMu.Unlock()
		c.trashDue.Store(false)
		if err := c.fs.EmptyTrash(ctx); err != nil && ctx.Err() == nil {
			c.opts.Log.Warn("deleted files keep their space until the next deletion", "device", c.dev.Path, "err", err)
		}
	})
}

// resumeTrash frees what earlier terms have left in the trash. Images that are opened meanwhile may
// still share blocks with that.
func (c *Coordinator) resumeTrash() {
	if names, _ := c.fs.Names(filesystem.TrashFolder); len(names) == 0 {
		return
	}
	c.term.background.Go(func() {
		if c.term.awaitBarrier(c.term.ctx) == nil && c.fs.EmptyTrash(c.term.ctx) == nil {
			for _, im := range c.images.all() {
				c.unshare.recheckImage(im)
			}
		}
	})
}
