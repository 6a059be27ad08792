package snapshot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// DeleteSnapshot removes one image of a snapshot, or all of them if p is empty. It returns ErrInUse
// if one of these is open. A nonzero m.Image must be the Snapshot's ID or Set, which protects a
// later snapshot of the same name.
func (mgr *Manager) DeleteSnapshot(ctx context.Context, m protocol.Meta, name, p string) error {
	if p != "" {
		if err := filesystem.CheckPath(p); err != nil {
			return err
		}
	}
	return mgr.vol.ChangeSnapshot(ctx, m, name, "delete", func() error {
		if err := mgr.awaitSnapshotRemovable(ctx, name, p); err != nil {
			return err
		}
		err := mgr.removeSnapshot(m, name, p)
		if errors.Is(err, unix.ENOENT) && m.Retry {
			return nil // an earlier try did it
		}
		return err
	})
}

// CloneSnapshot makes a new image at to, equal to an image of a snapshot, which shares its blocks. The name may come
// from protocol.AcceptUnverified.
func (mgr *Manager) CloneSnapshot(ctx context.Context, m protocol.Meta, name, p, to string) error {
	name, accepted := protocol.CutAccepted(name)
	return mgr.vol.ChangeImage(ctx, m, to, "clone of "+p+"@"+name, func() error {
		f, st, err := mgr.vol.Snapshots.OpenImage(name, p)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		return mgr.vol.Tree.BuildFile(m, to, func(target *os.File) error {
			cloned, err := mgr.reserve.ForClone(p, to)
			if err != nil {
				return err
			}
			defer cloned()
			if err := mgr.cloneSnapshotFile(ctx, f, st, target, accepted); err != nil {
				return err
			}
			//nolint:contextcheck // a clone goes on if its caller gives up
			if err := mgr.names.AwaitOrphans(mgr.term.Ctx, to); err != nil {
				return err
			}
			if owns, err := mgr.vol.Snapshots.Owns(to, name, st.ID); owns || err != nil {
				return err // a restored image keeps its snapshots
			}
			return mgr.vol.Snapshots.OrphanAt(to)
		})
	})
}

// cloneSnapshotFile is CloneFile for an image of a snapshot, which may be unfinished or a stub.
func (mgr *Manager) cloneSnapshotFile(
	ctx context.Context, f *os.File, st protocol.Stat, target *os.File, accepted bool,
) error {
	protocol.ReportLongWork(ctx)
	view, err := mgr.vol.Chains.OpenAcceptedView(f, st, accepted)
	if err != nil {
		return err
	}
	if view != nil {
		defer view.Close()
		mgr.vol.Tree.Stage(target)
		return mgr.cloneView(ctx, view, target)
	}
	complete := func() error { return mgr.clones.CompleteFile(mgr.term.Ctx, f, st.ID, accepted) }
	if err := mgr.vol.WithoutNames(complete); err != nil {
		return err
	}
	return mgr.host.CloneFile(ctx, f, target)
}

// Revert atomically restores an image's content and size from a snapshot. It returns ErrInUse if the
// image is open at any time until the end, since its users rely on the present content.
func (mgr *Manager) Revert(ctx context.Context, m protocol.Meta, name, p string) error {
	return mgr.vol.ChangeImage(ctx, m, p, "revert to "+name, func() error {
		if err := mgr.defragmenter.Yield(ctx, p); err != nil {
			return err
		}
		if err := mgr.vol.Snapshots.FinishRename(); err != nil { // it may still have to mark this snapshot as an orphan
			return err
		}
		f, st, err := mgr.vol.Snapshots.OpenImage(name, p)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if done, err := mgr.vol.Tree.AlreadyReverted(m, p); done || err != nil {
			return err
		}
		if err := mgr.departures.CheckNoTransit(p); err != nil {
			return err
		}
		owns, err := mgr.vol.Snapshots.Owns(p, name, st.ID)
		if err != nil {
			return err
		}
		if !owns {
			return fmt.Errorf("the snapshot %w for this image: it is of an earlier image of that name, which was deleted or replaced; "+
				"clone the snapshot to get at its content", filesystem.ErrNotFound)
		}
		return mgr.vol.Tree.Replace(m, p, func(old protocol.ImageID, target *os.File) error {
			return mgr.unlessJoined(old, func() error {
				if err := mgr.cloneSnapshotFile(ctx, f, st, target, false); err != nil {
					return err
				}
				mgr.reserve.AllocateReverted(p, target)
				return mounted.UntilDone(func() error { return mgr.names.AwaitRemovable(mgr.term.Ctx, p) })
			})
		})
	})
}

// joinCount counts the holders that have come to an image during its reverts.
type joinCount struct{ reverts, count int }

// IsReverting reports whether a revert of the image is running. The caller holds NamesMu.
func (mgr *Manager) IsReverting(id protocol.ImageID) bool { return mgr.reverting[id] != nil }

// RecordJoin fails the running reverts of an image, because a holder comes. The caller holds NamesMu.
func (mgr *Manager) RecordJoin(id protocol.ImageID) {
	if joins := mgr.reverting[id]; joins != nil {
		joins.count++
	}
}

// unlessJoined runs work, which may release NamesMu, and fails if a holder has opened the image meanwhile.
// The revert's caller may have given up long ago, and that holder's writes would be lost.
func (mgr *Manager) unlessJoined(id protocol.ImageID, work func() error) error {
	joins := cmp.Or(mgr.reverting[id], &joinCount{})
	mgr.reverting[id] = joins
	joins.reverts++
	before := joins.count
	err := work()
	if joins.reverts--; joins.reverts == 0 {
		delete(mgr.reverting, id)
	}
	if err == nil && joins.count != before {
		return fmt.Errorf("%w: it was opened during the revert: keep it unmapped, and revert again",
			filesystem.ErrInUse)
	}
	return err
}

// ReplaceImage is like Revert, but takes the content from the image at from, which ceases to exist. The
// image at p must be m.Image, or be missing if that is 0. In both cases the snapshots at p stay its own.
// What is replaced becomes the new snapshot of that name. Nobody can open the image between the two
// steps, so the snapshot lacks no write. Unless it is answered early, that locks the namespace until
// the snapshot is finished.
func (mgr *Manager) ReplaceImage(ctx context.Context, m protocol.Meta, from, p, snapshot string) error {
	if err := errors.Join(filesystem.CheckPath(from), protocol.CheckSnapshotName(snapshot)); err != nil {
		return err
	}
	s := &snapshotBuilder{mgr: mgr, m: protocol.Meta{Key: m.Key}, name: snapshot,
		early: mgr.answersEarly(), locked: true}
	s.chained = mgr.wantsChains()
	keep := func() error { return s.takeAnew(ctx, p) }
	return mgr.vol.ChangeImage(ctx, m, p, "replace", func() error {
		if err := cmp.Or(mgr.departures.CheckNoTransit(from), mgr.departures.CheckNoTransit(p)); err != nil {
			return err
		}
		if err := mgr.names.AwaitRemovable(ctx, from, p); err != nil {
			return err
		}
		return mgr.names.Renamed(p, mgr.vol.Tree.MoveOver(m, from, p, keep))
	})
}

// takeAnew discards what an earlier try has taken, since the image may have been written since.
func (s *snapshotBuilder) takeAnew(ctx context.Context, p string) error {
	outdated, _, err := s.mgr.vol.Snapshots.AlreadyTaken(s.m, s.name)
	if outdated && err == nil {
		if err = s.mgr.awaitSnapshotRemovable(ctx, s.name, ""); err == nil {
			err = s.mgr.removeSnapshot(s.m, s.name, "")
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
func (mgr *Manager) awaitSnapshotRemovable(ctx context.Context, name, p string) error {
	if mgr.maps.Running() == 0 {
		return nil
	}
	images, _ := mgr.vol.Snapshots.List(name) // the removal reports an error
	var ids []protocol.ImageID
	for _, s := range images {
		if (p == "" || s.Path == p) && !mgr.host.IsOpen(s.ID) {
			ids = append(ids, s.ID)
		}
	}
	if s := mgr.unfinished.named(name); s != nil {
		for _, k := range s.clones {
			if slices.Contains(ids, k.Into) {
				ids = append(ids, k.From)
			}
		}
	}
	return mgr.maps.AwaitUnlocked(ctx, ids...)
}

// AdoptSnapshot makes the image at from, which must be m.Image and not be open, the image p of the snapshot
// name. It returns ErrExists if a snapshot of that name has an image p, or was not taken at that time.
func (mgr *Manager) AdoptSnapshot(ctx context.Context, m protocol.Meta, from, name, p string, taken int64) error {
	if err := errors.Join(filesystem.CheckPath(from), filesystem.CheckPath(p)); err != nil {
		return err
	}
	return mgr.vol.ChangeSnapshot(ctx, m, name, "adopt "+p, func() error {
		if err := mgr.names.AwaitRemovable(ctx, from); err != nil {
			return err
		}
		defer mgr.reserve.ForAdopted(name, p)
		return mgr.vol.Tree.MoveIntoSnapshot(m, from, name, p, time.Unix(0, taken))
	})
}
