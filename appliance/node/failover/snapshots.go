package failover

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

// reportDiscarded tells the user of the snapshots that a new coordinator has not inherited.
func (mgr *Manager) reportDiscarded(ctx context.Context, v *volumes.Volume, c *coordinator.Coordinator) {
	for _, name := range c.Parts().Snapshots.DiscardedSnapshots() {
		mgr.deps.Events.Record(ctx, records.Event{Kind: "snapshot.discard", Volume: v.Name(), Text: fmt.Sprintf(
			"snapshot %s@%s was discarded: it was unfinished, and a file that it needs is lost or damaged",
			v.Name(), name)})
	}
}

// FinishSnapshots waits until v has no unfinished snapshot, if this node coordinates it.
func (mgr *Manager) FinishSnapshots(ctx context.Context, v *volumes.Volume) error {
	c := mgr.LocalCoordinator(v)
	if c == nil {
		return nil
	}
	if all, err := c.UnfinishedSnapshots(ctx); err != nil || len(all) == 0 {
		return ctx.Err() // a coordinator that has failed finishes nothing, and must not keep its volume here
	}
	return mgr.deps.Volumes.With(v.Name(), func(_ *volumes.Volume, att *volumes.Attachment) error {
		return att.IO.AwaitSnapshots(ctx, func(protocol.Snapshot) bool { return true })
	})
}

// StalledSnapshots returns the snapshots that this node fails to finish, without their images. It only reads memory.
func (mgr *Manager) StalledSnapshots() (stalled []api.Snapshot) {
	for _, v := range mgr.deps.Volumes.All() {
		if c := mgr.LocalCoordinator(v); c != nil {
			why := c.Parts().Snapshots.StalledSnapshots()
			for _, name := range slices.Sorted(maps.Keys(why)) {
				stalled = append(stalled, api.Snapshot{Volume: v.Name(), Name: name, Stalled: why[name]})
			}
		}
	}
	return stalled
}
