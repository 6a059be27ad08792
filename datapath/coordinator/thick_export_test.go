package coordinator

import (
	"context"

	"lunar/datapath/protocol"
)

// CleanAndSkipSaved cleans the chain of an open image, and takes the first step for a full volume.
func (c *Coordinator) CleanAndSkipSaved(ctx context.Context, call protocol.Call) (found bool, err error) {
	if err := c.vol.Chains.Clean(ctx, call.Image); err != nil {
		return false, err
	}
	return c.images.find(call.Image).saver.writer.Load().SkipSaved(ctx)
}

// MayGiveUp reports whether an open image would ask for s on a full volume.
func (c *Coordinator) MayGiveUp(ctx context.Context, call protocol.Call, s protocol.Snapshot) bool {
	return c.images.find(call.Image).shortage.MayGiveUp(ctx, s)
}

// GiveUpSnapshots takes the second step for a full volume.
func (c *Coordinator) GiveUpSnapshots(ctx context.Context, call protocol.Call) bool {
	return c.images.find(call.Image).shortage.GiveUpSnapshots(ctx)
}
