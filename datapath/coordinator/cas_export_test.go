package coordinator

import "lunar/datapath/protocol"

// Releasing returns a function that reports whether a goroutine releases the kept ranges of an
// image. It works after the image is closed, too.
func (c *Coordinator) Releasing(call protocol.Call) func() bool {
	im := c.images.find(call.Image)
	return func() bool {
		im.mu.Lock()
		defer im.mu.Unlock()
		return im.releasing
	}
}
