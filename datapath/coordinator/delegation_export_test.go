package coordinator

import (
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// DelegationMemory returns the bytes that are counted for the delegations of all images.
func DelegationMemory() int64 { return delegationMemory.Load() }

// FindUnsharedWithoutRecall stops the search for unshared blocks just before it recalls their delegations.
func (c *Coordinator) FindUnsharedWithoutRecall(call protocol.Call) error {
	im, window := c.images.find(call.Image), layout.Range{Len: sharingWindow}
	return im.locks.freezeMapping(c.term.Ctx, window, func() error {
		_, err := im.checkWindow(window)
		return err
	})
}
