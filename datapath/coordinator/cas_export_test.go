package coordinator

import (
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Releasing returns a function that reports whether a goroutine releases the kept ranges of an
// image. It works after the image is closed, too.
func (c *Coordinator) Releasing(call protocol.Call) func() bool {
	im := c.images.find(call.Image)
	return func() bool {
		im.mu.Lock()
		defer im.mu.Unlock()
		return im.kept.releasing
	}
}

// SkipQuiet makes a kept range idle, as if Options.Quiet had passed since its last use.
func (c *Coordinator) SkipQuiet(call protocol.Call, kept layout.Range) {
	im := c.images.find(call.Image)
	im.mu.Lock()
	defer im.mu.Unlock()
	im.table.Keep(kept, time.Now().Add(-c.opts.Quiet))
	c.term.Go(im.kept.releaseIdleRanges) // the one that runs sleeps on
}
