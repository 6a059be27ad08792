package snapshot

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
)

// imagesOf selects one image of a snapshot, or with an empty path all of them.
func imagesOf(name, path string) func(protocol.Snapshot) bool {
	return func(s protocol.Snapshot) bool { return s.Name == name && (path == "" || s.Path == path) }
}

// finishedQueryLimit bounds isFinished, which must not hold up the answer while the coordinator changes.
const finishedQueryLimit = 5 * time.Second

// isFinished reports whether a snapshot is known not to be unfinished.
func (svc *Service) isFinished(ctx context.Context, volume, name string) (finished bool) {
	ctx, cancel := context.WithTimeout(ctx, finishedQueryLimit)
	defer cancel()
	err := svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		all, err := att.IO.UnfinishedSnapshots(ctx, imagesOf(name, ""))
		finished = len(all) == 0
		return err
	})
	return finished && err == nil
}

// awaitNew waits until a snapshot that was just taken is finished. The snapshot stays if that fails.
func (svc *Service) awaitNew(ctx context.Context, volume, name string) error {
	return svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		if err := att.IO.AwaitSnapshots(ctx, imagesOf(name, "")); err != nil {
			return fmt.Errorf("snapshot %s@%s was taken, but: %w", volume, name, err)
		}
		all, err := att.IO.SnapshotEntries(ctx)
		if err == nil && !slices.ContainsFunc(all, imagesOf(name, "")) {
			return api.Errorf(api.NotFound, "snapshot %s@%s was taken, but no longer exists", volume, name).
				WithHint("`lunarctl log --volume %s` shows what happened", volume)
		}
		return err
	})
}

// checkNothingExclusive refuses to delete images of a snapshot that have data which nothing else has.
// That is known only when they are finished, so it waits for that.
func checkNothingExclusive(ctx context.Context, att *volumes.Attachment, what, name, path string) error {
	const force = "--force deletes it anyway, and that data is lost"
	err := att.IO.AwaitSnapshots(ctx, imagesOf(name, path))
	if errors.Is(err, volume.ErrStalled) {
		return api.Errorf(api.Refused, "snapshot %s is unfinished, and may hold the only copy of some data", what).
			WithForceHint(force)
	}
	if err != nil {
		return err
	}
	found, err := att.IO.HasExclusive(ctx, name, path)
	if err != nil {
		return fmt.Errorf("snapshot %s may hold the only copy of some data, and --force skips this check: %w",
			what, err)
	}
	if found {
		return api.Errorf(api.Refused, "snapshot %s holds the only copy of some data", what).WithForceHint(force)
	}
	return nil
}
