package coordinator

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Snapshots describes every image of every snapshot on the volume, by name and path.
func (c *Coordinator) Snapshots(ctx context.Context) ([]protocol.Snapshot, error) {
	return c.listSnapshots(ctx, true)
}

// SnapshotEntries is Snapshots without Exclusive, and so reads no extents.
func (c *Coordinator) SnapshotEntries(ctx context.Context) ([]protocol.Snapshot, error) {
	return c.listSnapshots(ctx, false)
}

func (c *Coordinator) listSnapshots(ctx context.Context, exclusive bool) (all []protocol.Snapshot, err error) {
	if err := c.term.enter(); err != nil {
		return nil, err
	}
	defer c.exit(&err)
	names, err := c.fs.Names(catalog.SnapshotFolder)
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	slices.Sort(names)
	for _, name := range names {
		if err := ctx.Err(); err != nil {
			return nil, fmt.Errorf("list snapshots: %w", err)
		}
		some, err := c.snapshots.List(name, exclusive)
		if err != nil && !errors.Is(err, unix.ENOENT) { // ENOENT: deleted concurrently
			return nil, fmt.Errorf("list snapshot %s: %w", name, err)
		}
		all = append(all, some...)
	}
	return all, nil
}

// DeleteSnapshot removes one image of a snapshot, or all of them if p is empty. It returns ErrInUse
// if one of these is open. A nonzero m.Image must be the Snapshot's ID or Set, which protects a
// later snapshot of the same name.
func (c *Coordinator) DeleteSnapshot(ctx context.Context, m protocol.Meta, name, p string) error {
	if p != "" {
		if err := filesystem.CheckPath(p); err != nil {
			return err
		}
	}
	return c.changeSnapshot(ctx, m, name, "delete", func() error {
		err := c.snapshots.Remove(m, name, p)
		if errors.Is(err, unix.ENOENT) && m.Retry {
			return nil // an earlier try did it
		}
		return err
	})
}

// CloneSnapshot makes a new image at to, equal to an image of a snapshot, which shares its blocks.
func (c *Coordinator) CloneSnapshot(ctx context.Context, m protocol.Meta, name, p, to string) error {
	return c.changeImage(ctx, m, to, "clone of "+p+"@"+name, func() error {
		f, _, err := c.snapshots.OpenImage(name, p)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if done, err := c.tree.AlreadyMade(m, to); done || err != nil {
			return err
		}
		if to == p && !c.snapshots.IsOrphan(name, p) {
			return c.tree.BuildFile(m, to, c.fs.CloneOf(f)) // a restored image keeps its snapshots
		}
		return c.tree.Reflink(m, f, to)
	})
}

// Revert atomically restores an image's content and size from a snapshot. It returns ErrInUse while
// the image is open, since its users rely on the present content.
func (c *Coordinator) Revert(ctx context.Context, m protocol.Meta, name, p string) error {
	return c.changeImage(ctx, m, p, "revert to "+name, func() error {
		f, _, err := c.snapshots.OpenImage(name, p)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if done, err := c.tree.AlreadyReverted(m, p); done || err != nil {
			return err
		}
		if c.snapshots.IsOrphan(name, p) {
			return fmt.Errorf("the snapshot %w for this image: it is of an earlier image of that name, which was deleted or replaced; "+
				"clone the snapshot to get at its content", ErrNotFound)
		}
		return c.tree.Replace(m, f, p)
	})
}

// ReplaceImage is like Revert, but takes the content from the image at from, which ceases to exist. The
// image at p must be m.Image, or be missing if that is 0. In both cases the snapshots at p stay its own.
// What is replaced becomes the new snapshot of that name. Nobody can open the image between the two
// steps, so the snapshot lacks no write.
func (c *Coordinator) ReplaceImage(ctx context.Context, m protocol.Meta, from, p, snapshot string) error {
	if err := errors.Join(filesystem.CheckPath(from), protocol.CheckSnapshotName(snapshot)); err != nil {
		return err
	}
	keep := func() error { return c.takeSnapshotAnew(ctx, protocol.Meta{Key: m.Key}, snapshot, p) }
	return c.changeImage(ctx, m, p, "replace", func() error { return c.tree.MoveOver(m, from, p, keep) })
}

// takeSnapshotAnew discards what an earlier try of m has taken, since the image may have been written since.
func (c *Coordinator) takeSnapshotAnew(ctx context.Context, m protocol.Meta, name, p string) error {
	outdated, _, err := c.snapshots.AlreadyTaken(m, name)
	if outdated && err == nil {
		err = c.snapshots.Remove(m, name, "")
	}
	if err == nil {
		_, err = c.takeSnapshot(ctx, m, name, []string{p})
	}
	return err
}

// Diff returns, in order, the ranges of an image whose blocks two snapshots do not share. A range
// rewritten with the same data counts as different.
func (c *Coordinator) Diff(ctx context.Context, p, from, to string) (changed []layout.Range, err error) {
	changes, err := c.Changes(ctx, p, from, to)
	for _, d := range changes {
		if n := len(changed); n > 0 && changed[n-1].End() == d.Off {
			changed[n-1].Len += d.Len
			continue
		}
		changed = append(changed, d.Range)
	}
	return changed, err
}

// Change is a range that differs between two snapshots of an image.
type Change struct {
	layout.Range
	// New means that the range had no data before. Parts that still read as zeroes, such as
	// preallocated blocks, have not changed.
	New bool
}

// Changes is like Diff, with details for callers that narrow the result down by reading.
func (c *Coordinator) Changes(_ context.Context, p, from, to string) (changes []Change, err error) {
	if err := c.term.enter(); err != nil {
		return nil, err
	}
	defer c.exit(&err)
	before, err := snapshotLayout(c.snapshots, from, p)
	if err != nil {
		return nil, err
	}
	after, err := snapshotLayout(c.snapshots, to, p)
	if err != nil {
		return nil, err
	}
	return changesBetween(before, after), nil
}

func changesBetween(before, after *layout.Layout) (changes []Change) {
	for d := range layout.Diff(before, after) {
		if sameContent(d.Before, d.After) {
			continue
		}
		x := Change{layout.Range{Off: d.After.FileOff, Len: d.After.Len}, d.Before.State.Zero()}
		if n := len(changes); n > 0 && changes[n-1].End() == x.Off && changes[n-1].New == x.New {
			changes[n-1].Len += x.Len
			continue
		}
		changes = append(changes, x)
	}
	return changes
}

// sameContent reports whether two extents of the same range are certain to have equal content.
func sameContent(a, b layout.Extent) bool {
	if a.State.Zero() && b.State.Zero() {
		return true
	}
	return a.State.Readable() && b.State.Readable() && a.DevOff == b.DevOff
}

func snapshotLayout(ss *catalog.SnapshotStore, name, p string) (*layout.Layout, error) {
	f, st, err := ss.OpenImage(name, p)
	if err != nil {
		return nil, explain(p, "compare", err)
	}
	defer func() { _ = f.Close() }()
	return comparableLayout(f, p, st.Size)
}

func comparableLayout(f *os.File, p string, size int64) (*layout.Layout, error) {
	extents, err := filesystem.Extents(f, layout.Range{Len: size})
	if err != nil {
		return nil, explain(p, "compare", err)
	}
	if slices.ContainsFunc(extents, func(e layout.Extent) bool { return e.State == layout.Withheld }) {
		return nil, explain(p, "compare", fmt.Errorf("%w: the file system does not tell where all of its blocks are", ErrUnsupported))
	}
	return layout.New(layout.Sectors(size), extents)
}
