package lease

import (
	"context"
	"slices"
	"time"

	"lunar/internal/clock"
	"lunar/netft"
)

const (
	// heardWithin is below the silence after which the fast profile declares a node lost.
	heardWithin = 400 * time.Millisecond
	refusalPoll = 250 * time.Millisecond
)

// Hears reports whether a heartbeat of a node's machine has just arrived.
func (mgr *Manager) Hears(node string) bool {
	return mgr.hears(node, func(p *netft.PathStats) time.Duration { return p.Last })
}

// HearsDaemon is Hears for the node's lunard. Its kernel answers heartbeats even when lunard has ended.
func (mgr *Manager) HearsDaemon(node string) bool {
	return mgr.hears(node, func(p *netft.PathStats) time.Duration { return p.Daemon })
}

func (mgr *Manager) hears(node string, silence func(*netft.PathStats) time.Duration) bool {
	fabric, limit := mgr.networks.Running(), mgr.scaled(heardWithin)
	return fabric != nil && slices.ContainsFunc(fabric.Paths(), func(p netft.PathStats) bool {
		return p.Peer == node && silence(&p) >= 0 && silence(&p) < limit
	})
}

// AwaitRefusal waits until a node's machine answers that lunard does not listen there. It fails only if ctx ends.
func (mgr *Manager) AwaitRefusal(ctx context.Context, node string) error {
	for !mgr.refusesConnections(ctx, node) {
		if err := clock.Sleep(ctx, refusalPoll); err != nil {
			return err
		}
	}
	return nil
}
