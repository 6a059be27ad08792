package coordinator

import (
	"slices"

	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// Extents returns the number of an open image's extents.
func (c *Coordinator) Extents(call protocol.Call) int {
	extents, _ := filesystem.Extents(c.images.find(call.Image).file, protocol.Everywhere)
	return len(extents)
}

// ExhaustBut calls exhaust, and then frees the blocks of an open image behind its layout's back.
func (c *Coordinator) ExhaustBut(call protocol.Call, exhaust func()) error {
	f := c.images.find(call.Image).file
	exhaust()
	return f.Truncate(0) // a punch would wait for the write in progress
}

// SharesBlocks reports whether the file system shows a block of an open image as shared.
func (c *Coordinator) SharesBlocks(call protocol.Call) bool {
	extents, _ := filesystem.Extents(c.images.find(call.Image).file, protocol.Everywhere)
	return slices.ContainsFunc(extents, extent.IsShared)
}
