package coordinator

import (
	"context"

	"lunar/datapath/protocol"
)

// AwaitIO waits for the reads, writes and changes of open images that have begun or are queued now.
func (c *Coordinator) AwaitIO(ctx context.Context) error {
	if err := c.term.Enter(); err != nil {
		return err
	}
	defer c.term.Leave()
	for _, im := range c.images.all() {
		if err := im.locks.freezeMapping(ctx, protocol.Everywhere, func() error { return nil }); err != nil {
			return err
		}
	}
	return nil
}
