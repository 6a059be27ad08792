package coordinator

import (
	"context"
	"time"

	"lunar/datapath/protocol"
)

// DefragmentOnce runs one background pass at once, in a term without background defragmentation.
func (c *Coordinator) DefragmentOnce(ctx context.Context, path string) (m DefragmentProgress, err error) {
	c.defragmenter.Configure(AutoDefragment{
		Policy:   func() DefragmentPolicy { return DefragmentPolicy{} },
		Finished: func(_ string, result DefragmentProgress) { m = result },
		Delay:    time.Minute, MinExtents: 2,
	})
	p := c.defragmenter.NewPass(protocol.Stat{})
	if p.Stat, err = c.Stat(ctx, path); err != nil {
		return m, err
	}
	if due, _ := p.Examine(ctx); due {
		err = p.Run(ctx)
	}
	return m, err
}

// IsUnflagged reports whether an open image is known to lack the reflink flag, and is written accordingly.
func (c *Coordinator) IsUnflagged(call protocol.Call) bool {
	im := c.images.find(call.Image)
	return c.fs.LacksReflinkFlag(im.file) && !im.shares.Load()
}
