package namespace

import (
	"context"

	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/protocol"
)

// A change of the namespace waits for the extent maps that are being read of its files, and releases NamesMu
// meanwhile. The callers in this file hold NamesMu. If a function returns nil, its files are not locked and stay so
// until NamesMu is released.

// AwaitRemovable is AwaitUnlocked for the files at paths, which are about to be renamed, replaced or removed. It skips
// folders, and open images, whose change is refused. It ends a background pass that keeps such a file open.
func (ns *Namespace) AwaitRemovable(ctx context.Context, paths ...string) error {
	if err := ns.defragmenter.Yield(ctx, paths...); err != nil {
		return err
	}
	if ns.maps.Running() == 0 {
		return nil
	}
	var ids []protocol.ImageID
	for _, p := range paths {
		if id := ns.vol.Tree.IDAt(p); !ns.host.IsOpen(id) {
			ids = append(ids, id)
		}
	}
	return ns.maps.AwaitUnlocked(ctx, ids...)
}

// awaitSnapshotsAt is AwaitUnlocked for the snapshots' files at or below paths, which are about to follow a rename or
// to be marked as orphans.
func (ns *Namespace) awaitSnapshotsAt(ctx context.Context, paths ...string) error {
	if ns.maps.Running() == 0 {
		return nil
	}
	for _, p := range paths {
		ids, err := ns.vol.Snapshots.IDsAt(p)
		if err == nil {
			err = ns.maps.AwaitUnlocked(ctx, ids...)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// awaitRenamable is AwaitUnlocked for all files that a rename changes.
func (ns *Namespace) awaitRenamable(ctx context.Context, from, to string) error {
	if err := ns.AwaitRemovable(ctx, from, to); err != nil {
		return err
	}
	return ns.awaitSnapshotsAt(ctx, from, to)
}

// AwaitOrphans is awaitSnapshotsAt for a change that has filled a new image for p, and so must not start anew.
func (ns *Namespace) AwaitOrphans(ctx context.Context, p string) error {
	return mounted.UntilDone(func() error { return ns.awaitSnapshotsAt(ctx, p) })
}
