package coordinator

import (
	"context"
	"errors"
)

// SyncAndShutDown ends the file system as a power cut after a commit would.
func (c *Coordinator) SyncAndShutDown() error { return errors.Join(c.fs.Sync(), c.Shutdown()) }

// AwaitChainCleanup waits until the layers of deleted snapshots have been dropped or merged.
func (c *Coordinator) AwaitChainCleanup(ctx context.Context) (err error) {
	if err := c.term.Enter(); err != nil {
		return err
	}
	defer c.term.Exit(&err)
	return c.cleaner.CleanAll(ctx)
}
