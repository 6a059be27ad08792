package volume

import (
	"context"
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Snapshot takes a named snapshot of the images at paths at one instant. hold is how long their I/O
// was paused on all nodes.
func (v *Volume) Snapshot(ctx context.Context, name string, paths []string) (hold time.Duration, err error) {
	return v.SnapshotReporting(ctx, name, paths, nil)
}

// SnapshotReporting is Snapshot, and may call report as protocol.OnInstant describes. If the call is
// repeated after that and succeeds, it returns protocol.ErrInstantLost.
func (v *Volume) SnapshotReporting(ctx context.Context, name string, paths []string, report func()) (hold time.Duration, err error) {
	reported, lost := false, false
	err = v.changeOnce(ctx, protocol.Meta{}, func(ctx context.Context, c protocol.Coordinator, m protocol.Meta) error {
		if lost = reported; report != nil && !reported {
			ctx = protocol.OnInstant(ctx, func() { reported = true; report() })
		}
		hold, err = c.Snapshot(ctx, m, name, paths)
		return err
	})
	if err == nil && lost {
		return hold, protocol.ErrInstantLost
	}
	return hold, err
}

// Snapshots describes every image of every snapshot, by name and path.
func (v *Volume) Snapshots(ctx context.Context) (all []protocol.Snapshot, err error) {
	v.countMetadata(0)
	err = v.call(ctx, func(ctx context.Context, t *term, _ bool) error {
		all, err = t.c.Snapshots(ctx)
		return err
	})
	return all, err
}

// ExactSnapshots is Snapshots that reads all extents, so that only an unreadable image is unmeasured.
func (v *Volume) ExactSnapshots(ctx context.Context) (all []protocol.Snapshot, err error) {
	v.countMetadata(0)
	err = v.call(ctx, func(ctx context.Context, t *term, _ bool) error {
		all, err = t.c.ExactSnapshots(ctx)
		return err
	})
	return all, err
}

// SnapshotEntries is a quick Snapshots for callers that do not need Exclusive.
func (v *Volume) SnapshotEntries(ctx context.Context) (all []protocol.Snapshot, err error) {
	v.countMetadata(0)
	err = v.call(ctx, func(ctx context.Context, t *term, _ bool) error {
		all, err = t.c.SnapshotEntries(ctx)
		return err
	})
	return all, err
}

// HasExclusive reports whether an image of a snapshot, or with an empty path any of its images, may have a block that
// no other file has.
func (v *Volume) HasExclusive(ctx context.Context, name, path string) (found bool, err error) {
	v.countMetadata(0)
	err = v.call(ctx, func(ctx context.Context, t *term, _ bool) error {
		found, err = t.c.HasExclusive(ctx, name, path)
		return err
	})
	return found, err
}

// DeleteSnapshot removes one image of a snapshot, or with an empty path all of it.
func (v *Volume) DeleteSnapshot(ctx context.Context, name, path string) error {
	id, err := v.snapshotID(ctx, name, path)
	if err != nil {
		return err
	}
	return v.deleteSnapshot(ctx, id, name, path)
}

// DeleteListedSnapshot is DeleteSnapshot for an entry of SnapshotEntries, or for its whole snapshot. It
// does not list the snapshots again, which for many deletions would take quadratic time.
func (v *Volume) DeleteListedSnapshot(ctx context.Context, s protocol.Snapshot, whole bool) error {
	if whole {
		return v.deleteSnapshot(ctx, s.Set, s.Name, "")
	}
	return v.deleteSnapshot(ctx, s.ID, s.Name, s.Path)
}

func (v *Volume) deleteSnapshot(ctx context.Context, id protocol.ImageID, name, path string) error {
	return v.changeOnce(ctx, protocol.Meta{Image: id}, func(ctx context.Context, c protocol.Coordinator, m protocol.Meta) error {
		return c.DeleteSnapshot(ctx, m, name, path)
	})
}

// snapshotID returns the ID by which a retried deletion recognizes its snapshot. It returns 0 if
// there is none, and leaves the error to the deletion.
func (v *Volume) snapshotID(ctx context.Context, name, path string) (protocol.ImageID, error) {
	all, err := v.SnapshotEntries(ctx)
	for _, s := range all {
		switch {
		case s.Name != name:
		case path == "":
			return s.Set, err
		case s.Path == path:
			return s.ID, err
		}
	}
	return 0, err
}

// CloneSnapshot makes a new image at to, equal to an image of a snapshot.
func (v *Volume) CloneSnapshot(ctx context.Context, name, path, to string) error {
	return v.changeOnce(ctx, protocol.Meta{}, func(ctx context.Context, c protocol.Coordinator, m protocol.Meta) error {
		return c.CloneSnapshot(ctx, m, name, path, to)
	})
}

// Revert restores an image, which must not be open on any node, from a snapshot.
func (v *Volume) Revert(ctx context.Context, name, path string) error {
	return v.changeOnce(ctx, protocol.Meta{}, func(ctx context.Context, c protocol.Coordinator, m protocol.Meta) error {
		return c.Revert(ctx, m, name, path)
	})
}

// ReplaceImage moves the image at from into the place of the one at path, which keeps its identity and
// snapshots. That one must have the ID old, or be missing if old is 0. Neither may be open on any node.
// What is replaced becomes the new snapshot of that name.
func (v *Volume) ReplaceImage(ctx context.Context, from, path, snapshot string, old protocol.ImageID) error {
	replace := func(ctx context.Context, c protocol.Coordinator, m protocol.Meta) error {
		return c.ReplaceImage(ctx, m, from, path, snapshot)
	}
	return v.changeOnce(ctx, protocol.Meta{Image: old}, replace)
}

// Diff returns, in order, the byte ranges of an image that differ between two snapshots.
func (v *Volume) Diff(ctx context.Context, path, from, to string) (changed []layout.Range, err error) {
	v.countMetadata(0)
	err = v.call(ctx, func(ctx context.Context, t *term, _ bool) error {
		changed, err = t.c.Diff(ctx, path, from, to)
		return err
	})
	return changed, err
}

// AdoptSnapshot makes the image at from, which has that ID and is not open, the image path of a snapshot that
// was taken at the given time, in nanoseconds since 1970.
func (v *Volume) AdoptSnapshot(
	ctx context.Context, from string, id protocol.ImageID, name, path string, taken int64,
) error {
	adopt := func(ctx context.Context, c protocol.Coordinator, m protocol.Meta) error {
		return c.AdoptSnapshot(ctx, m, from, name, path, taken)
	}
	return v.changeOnce(ctx, protocol.Meta{Image: id}, adopt)
}
