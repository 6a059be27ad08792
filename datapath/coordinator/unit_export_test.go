package coordinator

import (
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// Extents returns the number of an open image's extents.
func (c *Coordinator) Extents(call protocol.Call) int {
	return filesystem.CountExtents(c.images.find(call.Image).file)
}
