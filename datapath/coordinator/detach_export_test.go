package coordinator

import (
	"context"

	"lunar/datapath/protocol"
)

// LateClose finds an open image as Detach does, and returns the rest of that call.
func (c *Coordinator) LateClose(call protocol.Call) func() error {
	im := c.images.find(call.Image)
	return func() error {
		c.vol.NamesMu.Lock()
		defer c.vol.NamesMu.Unlock()
		return c.closeIfUnused(context.Background(), im)
	}
}
