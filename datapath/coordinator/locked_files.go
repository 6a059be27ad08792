package coordinator

import (
	"context"
	"slices"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/protocol"
)

// A change of the namespace waits for the extent maps that are being read of its files, and releases NamesMu
// meanwhile. The callers in this file hold NamesMu. If a function returns nil, its files are not locked and stay so
// until NamesMu is released.

// awaitRemovable is AwaitUnlocked for the files at paths, which are about to be renamed, replaced or removed. It skips
// folders, and open images, whose change is refused. It ends a background pass that keeps such a file open.
func (c *Coordinator) awaitRemovable(ctx context.Context, paths ...string) error {
	if err := c.defragmenter.Yield(ctx, paths...); err != nil {
		return err
	}
	if c.maps.Running() == 0 {
		return nil
	}
	var ids []protocol.ImageID
	for _, p := range paths {
		if id := c.vol.Tree.IDAt(p); !c.images.isOpen(id) {
			ids = append(ids, id)
		}
	}
	return c.maps.AwaitUnlocked(ctx, ids...)
}

// awaitSnapshotsAt is AwaitUnlocked for the snapshots' files at or below paths, which are about to follow a rename or
// to be marked as orphans.
func (c *Coordinator) awaitSnapshotsAt(ctx context.Context, paths ...string) error {
	if c.maps.Running() == 0 {
		return nil
	}
	for _, p := range paths {
		ids, err := c.vol.Snapshots.IDsAt(p)
		if err == nil {
			err = c.maps.AwaitUnlocked(ctx, ids...)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// awaitRenamable is AwaitUnlocked for all files that a rename changes.
func (c *Coordinator) awaitRenamable(ctx context.Context, from, to string) error {
	if err := c.awaitRemovable(ctx, from, to); err != nil {
		return err
	}
	return c.awaitSnapshotsAt(ctx, from, to)
}

// awaitOrphans is awaitSnapshotsAt for a change that has filled a new image for p, and so must not start anew.
func (c *Coordinator) awaitOrphans(ctx context.Context, p string) error {
	return mounted.UntilDone(func() error { return c.awaitSnapshotsAt(ctx, p) })
}

// awaitSnapshotRemovable is AwaitUnlocked for the image p of a snapshot, or for all of its images. An unfinished
// snapshot also has links to its sources.
func (c *Coordinator) awaitSnapshotRemovable(ctx context.Context, name, p string) error {
	if c.maps.Running() == 0 {
		return nil
	}
	images, _ := c.vol.Snapshots.List(name) // the removal reports an error
	var ids []protocol.ImageID
	for _, s := range images {
		if (p == "" || s.Path == p) && !c.images.isOpen(s.ID) {
			ids = append(ids, s.ID)
		}
	}
	if s := c.unfinished.named(name); s != nil {
		for _, k := range s.clones {
			if slices.Contains(ids, k.Into) {
				ids = append(ids, k.From)
			}
		}
	}
	return c.maps.AwaitUnlocked(ctx, ids...)
}

// awaitSources is AwaitUnlocked for the sources of a snapshot, which get another link. The extent map of a source is
// needed only if its last page is partial, or if the snapshot is finished under NamesMu.
func (s *snapshotBuilder) awaitSources(ctx context.Context, paths []string, open snapshotSource) error {
	for _, p := range paths {
		f, st, err := open(p)
		if err != nil {
			return catalog.Explain(p, "open", err)
		}
		if err = s.c.maps.AwaitUnlocked(ctx, st.ID); err == nil && (s.locked && !s.early || st.Size%s.c.fs.PageSize() != 0) {
			err = s.c.maps.Require(ctx, f)
		}
		_ = f.Close()
		if err != nil {
			return err
		}
	}
	return nil
}
