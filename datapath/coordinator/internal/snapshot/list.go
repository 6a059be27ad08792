package snapshot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/coordinator/internal/measure"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// Snapshots describes every image of every snapshot on the volume, by name and path. It reads only few extents, so
// Exclusive may be unmeasured. It leaves Exclusive at 0 for those of replicas, which are many, and are not shown. A
// snapshot whose folder or all of whose images cannot be read has one entry, which is Unexamined and has only a name.
func (mgr *Manager) Snapshots(ctx context.Context) ([]protocol.Snapshot, error) {
	return mgr.listSnapshots(ctx, mgr.vol.Snapshots.Names, mgr.meter.QuickExclusive())
}

// ExactSnapshots is Snapshots that reads all extents, so that only an unreadable image is unmeasured.
func (mgr *Manager) ExactSnapshots(ctx context.Context) ([]protocol.Snapshot, error) {
	return mgr.listSnapshots(ctx, mgr.vol.Snapshots.Names, mgr.meter.ExactExclusive)
}

// SnapshotEntries is Snapshots without Exclusive, and so reads no extents.
func (mgr *Manager) SnapshotEntries(ctx context.Context) ([]protocol.Snapshot, error) {
	return mgr.listSnapshots(ctx, mgr.vol.Snapshots.Names, nil)
}

// UnfinishedSnapshots is SnapshotEntries for the unfinished ones. It reads nothing of the others.
func (mgr *Manager) UnfinishedSnapshots(ctx context.Context) ([]protocol.Snapshot, error) {
	all, err := mgr.listSnapshots(ctx, func() ([]string, error) { return mgr.unfinished.names(), nil }, nil)
	return protocol.OnlyUnfinished(all), err
}

func (mgr *Manager) listSnapshots(
	ctx context.Context, listNames func() ([]string, error), exclusive measure.ExclusiveCounter,
) (all []protocol.Snapshot, err error) {
	if err := mgr.term.Enter(); err != nil {
		return nil, err
	}
	defer mgr.term.Exit(&err)
	names, err := listNames()
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	var unreadable []protocol.Snapshot
	for _, name := range names {
		if err := ctx.Err(); err != nil {
			return nil, fmt.Errorf("list snapshots: %w", err)
		}
		some, readable, err := mgr.listSnapshot(name)
		if err != nil {
			return nil, fmt.Errorf("list snapshot %s: %w", name, err)
		}
		if !readable {
			unreadable = append(unreadable, protocol.Snapshot{Name: name, Unexamined: true})
		}
		all = append(all, some...)
	}
	if len(all) > 0 { // the commit of a listed name may have failed between List and mark
		if err := filesystem.CheckLog(mgr.fs.Root()); err != nil {
			return nil, fmt.Errorf("list snapshots: %w", err)
		}
	}
	if exclusive != nil {
		if err := mgr.meter.FillExclusive(ctx, all, exclusive); err != nil {
			return nil, fmt.Errorf("list snapshots: %w", err)
		}
	}
	all = append(all, unreadable...)
	slices.SortStableFunc(all, func(a, b protocol.Snapshot) int { return cmp.Compare(a.Name, b.Name) })
	return all, nil
}

// listSnapshot describes the images of a snapshot. An error that concerns only its folder must not fail the list, on
// which each backup depends.
func (mgr *Manager) listSnapshot(name string) (images []protocol.Snapshot, readable bool, err error) {
	err = chain.Retry(func() (err error) {
		if images, err = mgr.vol.Snapshots.List(name); err == nil && len(images) == 0 {
			images, err = mgr.vol.Snapshots.ListWhole(name) // a snapshot without a readable image has not been deleted
		}
		if errors.Is(err, unix.ENOENT) { // deleted concurrently
			return nil
		}
		return err
	})
	if err != nil {
		return nil, false, mgr.term.Probe()
	}
	return mgr.vol.ExaminePoints(mgr.unfinished.mark(name, images)), true, nil
}

// OwnSnapshots describes the snapshots of the image at p, but none of an earlier image there, of a backup or
// of a replica. It leaves Exclusive at 0, and fails if one cannot be read.
func (mgr *Manager) OwnSnapshots(_ context.Context, p string) (all []protocol.Snapshot, err error) {
	err = mgr.vol.WithNamesLocked(p, "list the snapshots", func() error {
		all, err = mgr.vol.Snapshots.OwnedBy(p)
		all = mgr.vol.ExaminePoints(all)
		return err
	})
	return all, err
}
