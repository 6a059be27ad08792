package coordinator

import "errors"

// SyncAndShutDown ends the file system as a power cut after a commit would.
func (c *Coordinator) SyncAndShutDown() error { return errors.Join(c.fs.Sync(), c.Shutdown()) }
