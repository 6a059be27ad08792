package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/coordinator/internal/measure"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// Snapshots describes every image of every snapshot on the volume, by name and path. It reads only few extents, so
// Exclusive may be unmeasured. It leaves Exclusive at 0 for those of replicas, which are many, and are not shown. A
// snapshot whose folder or all of whose images cannot be read has one entry, which is Unexamined and has only a name.
func (c *Coordinator) Snapshots(ctx context.Context) ([]protocol.Snapshot, error) {
	return c.listSnapshots(ctx, c.vol.Snapshots.Names, c.meter.QuickExclusive())
}

// ExactSnapshots is Snapshots that reads all extents, so that only an unreadable image is unmeasured.
func (c *Coordinator) ExactSnapshots(ctx context.Context) ([]protocol.Snapshot, error) {
	return c.listSnapshots(ctx, c.vol.Snapshots.Names, c.meter.ExactExclusive)
}

// SnapshotEntries is Snapshots without Exclusive, and so reads no extents.
func (c *Coordinator) SnapshotEntries(ctx context.Context) ([]protocol.Snapshot, error) {
	return c.listSnapshots(ctx, c.vol.Snapshots.Names, nil)
}

// UnfinishedSnapshots is SnapshotEntries for the unfinished ones. It reads nothing of the others.
func (c *Coordinator) UnfinishedSnapshots(ctx context.Context) ([]protocol.Snapshot, error) {
	all, err := c.listSnapshots(ctx, func() ([]string, error) { return c.unfinished.names(), nil }, nil)
	return protocol.OnlyUnfinished(all), err
}

func (c *Coordinator) listSnapshots(
	ctx context.Context, listNames func() ([]string, error), exclusive measure.ExclusiveCounter,
) (all []protocol.Snapshot, err error) {
	if err := c.term.Enter(); err != nil {
		return nil, err
	}
	defer c.term.Exit(&err)
	names, err := listNames()
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	var unreadable []protocol.Snapshot
	for _, name := range names {
		if err := ctx.Err(); err != nil {
			return nil, fmt.Errorf("list snapshots: %w", err)
		}
		some, readable, err := c.listSnapshot(name)
		if err != nil {
			return nil, fmt.Errorf("list snapshot %s: %w", name, err)
		}
		if !readable {
			unreadable = append(unreadable, protocol.Snapshot{Name: name, Unexamined: true})
		}
		all = append(all, some...)
	}
	if len(all) > 0 { // the commit of a listed name may have failed between List and mark
		if err := filesystem.CheckLog(c.fs.Root()); err != nil {
			return nil, fmt.Errorf("list snapshots: %w", err)
		}
	}
	if exclusive != nil {
		if err := c.meter.FillExclusive(ctx, all, exclusive); err != nil {
			return nil, fmt.Errorf("list snapshots: %w", err)
		}
	}
	all = append(all, unreadable...)
	slices.SortStableFunc(all, func(a, b protocol.Snapshot) int { return cmp.Compare(a.Name, b.Name) })
	return all, nil
}

// listSnapshot describes the images of a snapshot. An error that concerns only its folder must not fail the list, on
// which each backup depends.
func (c *Coordinator) listSnapshot(name string) (images []protocol.Snapshot, readable bool, err error) {
	err = chain.Retry(func() (err error) {
		if images, err = c.vol.Snapshots.List(name); err == nil && len(images) == 0 {
			images, err = c.vol.Snapshots.ListWhole(name) // a snapshot without a readable image has not been deleted
		}
		if errors.Is(err, unix.ENOENT) { // deleted concurrently
			return nil
		}
		return err
	})
	if err != nil {
		return nil, false, c.term.Probe()
	}
	return c.vol.ExaminePoints(c.unfinished.mark(name, images)), true, nil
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
	return c.vol.ChangeSnapshot(ctx, m, name, "delete", func() error {
		if err := c.awaitSnapshotRemovable(ctx, name, p); err != nil {
			return err
		}
		err := c.removeSnapshot(m, name, p)
		if errors.Is(err, unix.ENOENT) && m.Retry {
			return nil // an earlier try did it
		}
		return err
	})
}

// CloneSnapshot makes a new image at to, equal to an image of a snapshot, which shares its blocks. The name may come
// from protocol.AcceptUnverified.
func (c *Coordinator) CloneSnapshot(ctx context.Context, m protocol.Meta, name, p, to string) error {
	name, accepted := protocol.CutAccepted(name)
	return c.vol.ChangeImage(ctx, m, to, "clone of "+p+"@"+name, func() error {
		f, st, err := c.vol.Snapshots.OpenImage(name, p)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		return c.vol.Tree.BuildFile(m, to, func(target *os.File) error {
			cloned, err := c.reserve.ForClone(p, to)
			if err != nil {
				return err
			}
			defer cloned()
			if err := c.cloneSnapshotFile(ctx, f, st, target, accepted); err != nil {
				return err
			}
			if err := c.names.AwaitOrphans(c.term.Ctx, to); err != nil { //nolint:contextcheck // a clone goes on if its caller gives up
				return err
			}
			if owns, err := c.vol.Snapshots.Owns(to, name, st.ID); owns || err != nil {
				return err // a restored image keeps its snapshots
			}
			return c.vol.Snapshots.OrphanAt(to)
		})
	})
}

// cloneSnapshotFile is CloneFile for an image of a snapshot, which may be unfinished or a stub.
func (c *Coordinator) cloneSnapshotFile(ctx context.Context, f *os.File, st protocol.Stat, target *os.File, accepted bool) error {
	protocol.ReportLongWork(ctx)
	view, err := c.vol.Chains.OpenAcceptedView(f, st, accepted)
	if err != nil {
		return err
	}
	if view != nil {
		defer view.Close()
		c.vol.Tree.Stage(target)
		return c.cloneView(ctx, view, target)
	}
	if err := c.vol.WithoutNames(func() error { return c.clones.CompleteFile(c.term.Ctx, f, st.ID, accepted) }); err != nil {
		return err
	}
	return (host{c}).CloneFile(ctx, f, target)
}

// Revert atomically restores an image's content and size from a snapshot. It returns ErrInUse if the
// image is open at any time until the end, since its users rely on the present content.
func (c *Coordinator) Revert(ctx context.Context, m protocol.Meta, name, p string) error {
	return c.vol.ChangeImage(ctx, m, p, "revert to "+name, func() error {
		if err := c.defragmenter.Yield(ctx, p); err != nil {
			return err
		}
		if err := c.vol.Snapshots.FinishRename(); err != nil { // it may still have to mark this snapshot as an orphan
			return err
		}
		f, st, err := c.vol.Snapshots.OpenImage(name, p)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if done, err := c.vol.Tree.AlreadyReverted(m, p); done || err != nil {
			return err
		}
		if err := c.departures.CheckNoTransit(p); err != nil {
			return err
		}
		owns, err := c.vol.Snapshots.Owns(p, name, st.ID)
		if err != nil {
			return err
		}
		if !owns {
			return fmt.Errorf("the snapshot %w for this image: it is of an earlier image of that name, which was deleted or replaced; "+
				"clone the snapshot to get at its content", ErrNotFound)
		}
		return c.vol.Tree.Replace(m, p, func(old protocol.ImageID, target *os.File) error {
			return c.unlessJoined(old, func() error {
				if err := c.cloneSnapshotFile(ctx, f, st, target, false); err != nil {
					return err
				}
				c.reserve.AllocateReverted(p, target)
				return mounted.UntilDone(func() error { return c.names.AwaitRemovable(c.term.Ctx, p) })
			})
		})
	})
}

// joinCount counts the holders that have come to an image during its reverts.
type joinCount struct{ reverts, count int }

// unlessJoined runs work, which may release NamesMu, and fails if a holder has opened the image meanwhile.
// The revert's caller may have given up long ago, and that holder's writes would be lost.
func (c *Coordinator) unlessJoined(id protocol.ImageID, work func() error) error {
	joins := cmp.Or(c.reverting[id], &joinCount{})
	c.reverting[id] = joins
	joins.reverts++
	before := joins.count
	err := work()
	if joins.reverts--; joins.reverts == 0 {
		delete(c.reverting, id)
	}
	if err == nil && joins.count != before {
		return fmt.Errorf("%w: it was opened during the revert: keep it unmapped, and revert again", ErrInUse)
	}
	return err
}

// ReplaceImage is like Revert, but takes the content from the image at from, which ceases to exist. The
// image at p must be m.Image, or be missing if that is 0. In both cases the snapshots at p stay its own.
// What is replaced becomes the new snapshot of that name. Nobody can open the image between the two
// steps, so the snapshot lacks no write. Unless it is answered early, that locks the namespace until
// the snapshot is finished.
func (c *Coordinator) ReplaceImage(ctx context.Context, m protocol.Meta, from, p, snapshot string) error {
	if err := errors.Join(filesystem.CheckPath(from), protocol.CheckSnapshotName(snapshot)); err != nil {
		return err
	}
	s := &snapshotBuilder{c: c, m: protocol.Meta{Key: m.Key}, name: snapshot, early: c.answersEarly(), locked: true}
	s.chained = c.wantsChains()
	keep := func() error { return s.takeAnew(ctx, p) }
	return c.vol.ChangeImage(ctx, m, p, "replace", func() error {
		if err := cmp.Or(c.departures.CheckNoTransit(from), c.departures.CheckNoTransit(p)); err != nil {
			return err
		}
		if err := c.names.AwaitRemovable(ctx, from, p); err != nil {
			return err
		}
		return c.names.Renamed(p, c.vol.Tree.MoveOver(m, from, p, keep))
	})
}

// takeAnew discards what an earlier try has taken, since the image may have been written since.
func (s *snapshotBuilder) takeAnew(ctx context.Context, p string) error {
	outdated, _, err := s.c.vol.Snapshots.AlreadyTaken(s.m, s.name)
	if outdated && err == nil {
		if err = s.c.awaitSnapshotRemovable(ctx, s.name, ""); err == nil {
			err = s.c.removeSnapshot(s.m, s.name, "")
		}
	}
	if err == nil {
		_, err = s.prepare(ctx)
	}
	if err == nil {
		err = s.takeImages(ctx, []string{p})
	}
	if err != nil {
		return err
	}
	return s.conclude()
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
