package labtest

import (
	"fmt"
	"time"

	"lunar/appliance/test/load"
)

// StartLoad starts writers through all nodes, which pause before each command and check what they read. The cluster
// must serve its image.
func (c *Cluster) StartLoad(pause time.Duration) {
	c.T.Helper()
	var err error
	c.Load, err = load.StartPacedClusterLoad(c.Ctx, c.Cluster, pause)
	c.Check(err)
}

// StartPatientLoad is StartLoad without pauses, for a test in which no path fails but I/O may stall for longer than
// an initiator's usual limit.
func (c *Cluster) StartPatientLoad() {
	c.T.Helper()
	var err error
	c.Load, err = load.StartPatientClusterLoad(c.Ctx, c.Cluster)
	c.Check(err)
}

// AwaitProgress waits up to a minute until so many further writes of the Load have been acknowledged.
func (c *Cluster) AwaitProgress(writes int) {
	c.T.Helper()
	before := c.Load.Acknowledged()
	c.AwaitWithin(time.Minute, "writes", func() error {
		if n := c.Load.Acknowledged() - before; n < writes {
			return fmt.Errorf("%d of %d were acknowledged", n, writes)
		}
		return nil
	})
}

// FinishLoad stops the Load, and reads each acknowledged write through every node. Errors fail the test without
// ending it.
func (c *Cluster) FinishLoad() {
	c.T.Helper()
	c.Load.Finish(c.Ctx)
	for _, err := range c.Load.Record.Errors() {
		c.T.Error(err)
	}
	c.T.Log(c.Load)
	c.Load = nil
}

// StartChains starts n chains of writes across the targets, spread over all nodes. They show whether copies of several
// images are from one instant. Their Finish returns their errors; the cleanup only stops them.
func (c *Cluster) StartChains(n int, targets []string) *load.ChainWriters {
	c.T.Helper()
	w, err := load.StartChains(c.Ctx, n, targets, c.Nodes...)
	c.Check(err)
	c.T.Cleanup(func() { _ = w.Finish() })
	return w
}
