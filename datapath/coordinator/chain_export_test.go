package coordinator

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/protocol"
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

// IsCleaningChains reports whether a chain is queued or being cleaned.
func (c *Coordinator) IsCleaningChains() bool { return c.cleaner.IsBusy() }

// OpenView opens a stub as a comparison does, without an image.
func (c *Coordinator) OpenView(path string) (*chain.View, error) {
	f, st, err := c.vol.Tree.OpenImageOrSnapshot(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return c.vol.Chains.OpenView(f, st)
}

// RevokeReaders closes the View of an open stub, as a shortage of space does.
func (c *Coordinator) RevokeReaders(stub protocol.ImageID, cause error) {
	imageAccess{c: c}.RevokeReaders(stub, cause)
}

// RefersToView reports whether a transfer that a Carrier has had keeps a View alive.
func RefersToView(t *protocol.Transfer) bool {
	f, ok := t.Executor.(*activeTransfer)
	return ok && f.source != chain.Source{}
}

// IsSavingAhead reports whether a window ahead of a sequential writer is being saved.
func (c *Coordinator) IsSavingAhead(call protocol.Call) bool { return c.WatchSavingAhead(call)() }

// WatchSavingAhead returns an IsSavingAhead that also works after the image has been closed.
func (c *Coordinator) WatchSavingAhead(call protocol.Call) func() bool {
	a := &c.images.find(call.Image).saver.ahead
	return func() bool {
		a.mu.Lock()
		defer a.mu.Unlock()
		return a.running > 0
	}
}

// CountLayerCommits counts the commits that the UNMAPs of an idle image share, and makes those wait for each other
// however busy the machine is.
func (c *Coordinator) CountLayerCommits(call protocol.Call, n *atomic.Int64) {
	sv := &c.images.find(call.Image).saver
	sv.commits.maxWait = time.Hour
	sv.commits.commit = func() error {
		n.Add(1)
		return sv.commitLayer()
	}
}
