package coordinator

import (
	"context"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// partCalls are the calls of a Coordinator that its parts serve. The parts' methods of the same names describe them.
type partCalls struct {
	termCalls
	protocol.NamespaceCalls
	protocol.SnapshotCalls
}

// termCalls are served by term.Term.
type termCalls interface {
	protocol.LockCalls
	protocol.StallExchanger

	Followed(ctx context.Context) error
	Hello(ctx context.Context, node protocol.NodeID, incarnation uint64) error
	Acknowledge(ctx context.Context, node protocol.NodeID, epoch uint64) error
	Expel(node protocol.NodeID, incarnation uint64)
	AnnounceHandover()
	Shutdown() error
	Abort() error
	ExpectNoStalls(node protocol.NodeID) // Until 0.10: nodes of release 0.8 report no stalled writes.
}

// Diff implements protocol.Coordinator.
func (c *Coordinator) Diff(ctx context.Context, p, from, to string) ([]layout.Range, error) {
	return c.comparer.Diff(ctx, p, from, to)
}

// HasExclusive implements protocol.Coordinator.
func (c *Coordinator) HasExclusive(ctx context.Context, name, p string) (bool, error) {
	return c.meter.HasExclusive(ctx, name, p)
}
