package failover

import (
	"context"
	"errors"
	"sync"
	"time"

	"lunar/appliance/node/fence"
	"lunar/appliance/node/volumes"
	"lunar/internal/clock"
)

// pathInterval is how often the paths to the LUNs are checked.
const pathInterval = 5 * time.Second

// WatchKeys keeps this node's reservation key registered on each path to its LUNs, including new
// paths, until ctx ends.
func (mgr *Manager) WatchKeys(ctx context.Context) {
	for range clock.Ticks(ctx, pathInterval) {
		mgr.checkAllKeys(ctx)
	}
}

func (mgr *Manager) checkAllKeys(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, volumes.PathLimit)
	defer cancel()
	var vols sync.WaitGroup
	for _, v := range mgr.deps.Volumes.All() {
		vols.Go(func() { mgr.CheckKeys(ctx, v) })
	}
	vols.Wait()
}

// CheckKeys registers this node on new paths to a volume's LUN. On the coordinator it also removes
// the keys of nodes that left.
func (mgr *Manager) CheckKeys(ctx context.Context, v *volumes.Volume) {
	att, release := v.TryBorrow()
	if att == nil {
		return
	}
	f := att.Fencer
	err := f.CheckPaths(ctx, false)
	if att.KeyMissing() && f.Reachable(ctx) {
		err = mgr.deps.Attacher.WhileIdle(ctx, v, att, func() error { _, err := f.Register(ctx); return err })
	}
	if err == nil && mgr.Coordinates(v) {
		err = f.SweepKeys(ctx)
	}
	release()
	switch {
	case errors.Is(err, fence.ErrPathUnregistered):
		mgr.deps.Log.Warn("found a path on which this node's reservation key is not registered",
			"volume", v.Name(), "error", err)
		err = mgr.registerPaths(ctx, v, err)
	case errors.Is(err, fence.ErrFenced):
		mgr.deps.Membership.ReportFenced(v.ID, err)
		return
	}
	if err != nil && ctx.Err() == nil {
		mgr.deps.Log.Warn("cannot check the paths to a LUN", "volume", v.Name(), "error", err)
	}
}

// registerPaths registers new paths while this node has no I/O in flight to the LUN. Otherwise a
// node that is being fenced would give its queued writes a new path. A coordinator hands the volume
// over first. If no node takes it, this node starts a new session, which registers all paths.
func (mgr *Manager) registerPaths(ctx context.Context, v *volumes.Volume, cause error) error {
	if mgr.Coordinates(v) {
		_, err := mgr.MoveVolume(ctx, v.Name(), "")
		if mgr.Coordinates(v) {
			mgr.deps.Membership.ReportFenced(v.ID, errors.Join(cause, err))
			return nil
		}
	}
	att, release := v.TryBorrow()
	if att == nil {
		return nil // the next check retries
	}
	defer release()
	return mgr.deps.Attacher.WhileIdle(ctx, v, att, func() error { return att.Fencer.CheckPaths(ctx, true) })
}
