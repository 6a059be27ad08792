package snapshot

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/coordinator/internal/thick"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// Snapshot takes a named snapshot of the images at paths at one instant, once per key of m. Their
// I/O pauses on all nodes; hold is the time from the first recall to the last grant. Foreseeable
// failures pause nothing. The snapshot is durable on return, and absent after an error. It may be
// unfinished if Options.Inheritable allows that.
//
// It returns ErrUnsupported if the file system cannot share blocks, ErrNoSpace if too little is
// free for later writes, ErrRecall if a node did not return an image in time, ErrExists or
// ErrNotFound.
func (mgr *Manager) Snapshot(
	ctx context.Context, m protocol.Meta, name string, paths []string,
) (hold time.Duration, err error) {
	if err := checkSnapshotPaths(paths); err != nil {
		return 0, catalog.ExplainOf("snapshot "+name, "create", err)
	}
	s := &snapshotBuilder{mgr: mgr, m: m, name: name, early: mgr.answersEarly(), chained: mgr.wantsChains()}
	err = mgr.vol.ChangeSnapshot(ctx, m, name, "create", func() error {
		if made, err := s.prepare(ctx); made || err != nil {
			return err
		}
		if err := s.takeImages(ctx, paths); err != nil {
			return err
		}
		protocol.ReportInstant(ctx)
		protocol.ReportLongWork(ctx)
		s.awaitResume()
		return s.conclude()
	})
	if err != nil {
		return 0, err
	}
	return s.paused, nil
}

// answersEarly reports whether a snapshot may be answered before it is finished.
func (mgr *Manager) answersEarly() bool {
	return mgr.claim.IsHeir() && mgr.opts.Inheritable != nil && mgr.opts.Inheritable()
}

func (mgr *Manager) wantsChains() bool {
	return mgr.opts.CopyBeforeWrite != nil && mgr.opts.CopyBeforeWrite()
}

// checkSnapshotPaths validates the list of a snapshot's images.
func checkSnapshotPaths(paths []string) error {
	if len(paths) == 0 || len(paths) > protocol.MaxSnapshotImages {
		return fmt.Errorf("of %d images: %w: name 1 to %d", len(paths), unix.EINVAL, protocol.MaxSnapshotImages)
	}
	sorted := slices.Sorted(slices.Values(paths))
	for i, p := range sorted {
		if err := filesystem.CheckPath(p); err != nil {
			return err
		}
		if i > 0 && p == sorted[i-1] {
			return fmt.Errorf("image %s is named twice: %w", p, unix.EINVAL)
		}
	}
	return nil
}

// snapshotBuilder makes one snapshot. It puts all files in a staging folder, and names that after the
// instant. Its caller holds NamesMu.
type snapshotBuilder struct {
	mgr    *Manager
	m      protocol.Meta
	name   string
	early  bool // see answersEarly
	locked bool // NamesMu stays locked until the answer
	copies bool // its sources are the files of another snapshot, whose formats it keeps

	chained bool // the answer of wantsChains before NamesMu was locked

	waited   bool // see awaitChanges
	made     *unfinishedSnapshot
	points   []*pendingPoint
	set      protocol.ImageID // of its folder
	taken    time.Time
	paused   time.Duration
	resuming *quiesceGroup // set if images were still paused when quiesce returned
}

// snapshotSource opens the file of which a snapshot is to have a clone at p.
type snapshotSource func(p string) (*os.File, protocol.Stat, error)

func (s *snapshotBuilder) folder() string { return path.Join(catalog.StagingFolder, s.m.Key.String()) }

// prepare reports whether an earlier try has made the snapshot, and else waits until there is room.
func (s *snapshotBuilder) prepare(ctx context.Context) (made bool, err error) {
	mgr := s.mgr
	if made, s.paused, err = mgr.vol.Snapshots.AlreadyTaken(s.m, s.name); err != nil {
		return made, err
	}
	awaited := mgr.unfinished.named(s.name)
	switch all := mgr.unfinished.all(); {
	case !made && len(all) >= MaxUnfinished:
		awaited = all[0]
	case awaited == nil:
		return made, nil
	case s.early:
		return made, reflink.Bind(awaited.clones)
	}
	return made, mgr.vol.RepeatAfter(func() error { return mgr.finishSnapshot(ctx, awaited) })
}

// takeImages is take for the volume's images.
func (s *snapshotBuilder) takeImages(ctx context.Context, paths []string) error {
	if err := s.mgr.vol.Snapshots.CheckSpace(); err != nil {
		return err
	}
	if err := s.mgr.host.AwaitShrinks(ctx, paths); err != nil {
		return err
	}
	if err := s.awaitChanges(ctx, paths); err != nil {
		return err
	}
	if err := s.mgr.departures.AwaitSeals(ctx, paths...); err != nil {
		return err
	}
	if !s.locked { // an image that is about to be replaced is not overwritten
		if err := s.mgr.reserve.ForSnapshot(s.name, paths); err != nil {
			return err
		}
	}
	return s.take(ctx, paths, s.mgr.names.OpenSettled)
}

// take sets the snapshot's instant and names it, durably. The caller concludes it unless that fails.
func (s *snapshotBuilder) take(ctx context.Context, paths []string, source snapshotSource) error {
	mgr := s.mgr
	if err := s.awaitSources(ctx, paths, source); err != nil {
		return err
	}
	s.made = &unfinishedSnapshot{name: s.name}
	defer s.releasePoints()
	err := s.begin(paths, source)
	if err == nil {
		mgr.fs.CrashPoint("files made")
		err = s.startClones(ctx)
	}
	if err == nil {
		mgr.fs.CrashPoint("taken")
		err = s.recordPoints()
	}
	if err == nil {
		err = s.sealSources()
	}
	if err == nil {
		err = s.describe()
	}
	if err != nil {
		s.discard()
		return err
	}
	if err := s.announce(); err != nil {
		return err
	}
	mgr.vol.Log.Info("snapshot taken", "name", s.name, "images", len(paths), "hold", s.paused)
	return nil
}

// sealSources follows the instant, from which the images keep their times. Nobody changes the file of another snapshot.
func (s *snapshotBuilder) sealSources() error {
	if s.copies {
		return nil
	}
	for _, k := range s.made.clones {
		if err := s.mgr.vol.Snapshots.SealSource(k.From, k.Into, s.mgr.term.Epoch()); err != nil {
			return catalog.Explain(k.Source.Name(), "seal", err)
		}
	}
	return nil
}

// announce durably gives the snapshot its name. A snapshot without clones is finished then.
func (s *snapshotBuilder) announce() error {
	mgr := s.mgr
	s.made.hidden = len(s.made.clones) == 0
	mgr.unfinished.add(s.made) // lists see the name before it is durable
	if !s.made.hidden {
		if err := mgr.vol.Snapshots.Announce(s.folder(), s.name); err != nil {
			return s.withdraw(err)
		}
		return nil
	}
	defer mgr.unfinished.remove(s.made) // a failed commit shuts XFS down, so no list shows its rename
	err := mgr.vol.Snapshots.AnnounceChained(s.folder(), s.name)
	if err != nil && !mgr.term.IsDown() {
		_ = mgr.removeSnapshot(protocol.Meta{Key: s.m.Key, Image: s.set}, s.name, "") // if only the commit has failed
		s.discard()
	}
	return err
}

// begin makes the staging folder, with an empty file for each image.
func (s *snapshotBuilder) begin(paths []string, source snapshotSource) error {
	fs := s.mgr.fs
	if err := fs.ProbeReflink(); err != nil {
		return err
	}
	if err := errors.Join(fs.RemoveAll(s.folder()), fs.MkdirAll(catalog.SnapshotFolder), fs.MkdirAll(s.folder())); err != nil {
		return err
	}
	if err := s.mgr.claim.MarkVolume(); err != nil {
		return err
	}
	chained := s.chained && s.mgr.wantsChains() // a conversion may have begun since
	for _, p := range paths {
		if err := s.add(p, source, chained); err != nil {
			return catalog.Explain(p, "open", err)
		}
	}
	return nil
}

func (s *snapshotBuilder) add(p string, open snapshotSource, chained bool) error {
	mgr := s.mgr
	source, st, err := open(p)
	if err != nil {
		return err
	}
	target, err := s.makeTarget(p)
	if err != nil {
		return errors.Join(err, source.Close())
	}
	if s.copies {
		if chained, err = mgr.vol.Chains.IsStub(source); err != nil {
			return errors.Join(err, source.Close(), target.Close())
		}
	}
	if chained && (s.copies || !mgr.vol.Chains.IsUnreadable(st.ID)) { // else a clone keeps backups going
		return s.addPoint(source, st, target)
	}
	if protocol.OwnerOf(s.name) != protocol.UserSnapshots {
		thick.NoteSource(target, st.ID)
	}
	k, err := mgr.clones.New(source, target)
	k.Pledge()
	if s.made.clones = append(s.made.clones, k); err != nil {
		return err
	}
	return mgr.vol.Snapshots.KeepSource(source, target, k.Into)
}

func (s *snapshotBuilder) makeTarget(p string) (*os.File, error) {
	at := path.Join(s.folder(), p)
	if err := s.mgr.fs.MkdirAll(path.Dir(at)); err != nil {
		return nil, err
	}
	f, err := s.mgr.fs.Open(at, unix.O_CREAT|unix.O_EXCL|unix.O_RDWR|unix.O_DIRECT, 0o600)
	if err != nil {
		return nil, err
	}
	// With its folder's extent size hint, a mark would cover data that is not cloned yet.
	wide, err := s.mgr.fs.LimitCopyOnWrite(f)
	if wide && err == nil {
		err = fmt.Errorf("%w: the volume's extent size hint cannot be removed from a new file",
			filesystem.ErrUnsupported)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	_ = catalog.SetSnapshotOrigin(f, s.name, p) // only a hint
	return f, nil
}

// describe makes the staging folder durable, with the snapshot's key and time. That also flushes the
// disk's cache, and with it what other nodes wrote before the instant.
func (s *snapshotBuilder) describe() error {
	folder, err := s.mgr.fs.OpenDir(s.folder())
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	st, err := filesystem.StatAt(int(folder.Fd()), "", "")
	s.set = st.ID
	_ = catalog.SetSnapshotOrigin(folder, s.name, "") // only a hint
	if err := errors.Join(err, catalog.SetKey(folder, catalog.KeyAttribute, s.m.Key),
		catalog.SetTaken(folder, s.taken, s.paused), filesystem.SyncFile(folder)); err != nil {
		return err
	}
	s.mgr.fs.CrashPoint("set durable")
	return nil
}

// conclude makes the snapshot fit for its answer. Unless that is early, it finishes it,
// even if the caller has given up, whose retry then finds the result.
func (s *snapshotBuilder) conclude() (err error) {
	mgr := s.mgr
	if len(s.made.clones) == 0 {
		return nil
	}
	if s.early && mgr.answersEarly() { // whoever has ended that since may have missed this snapshot
		if err := reflink.Bind(s.made.clones); err != nil {
			return s.withdraw(err)
		}
		mgr.finishInBackground(s.made)
		return nil
	}
	if s.locked { // no read of an extent map could begin now: see awaitSources
		err = s.made.shareAll(mgr.term.Ctx, (*reflink.Clone).Finish)
	} else {
		err = mgr.vol.WithoutNames(func() error {
			return s.made.shareAll(mgr.term.Ctx, (*reflink.Clone).FinishWhenWarm)
		})
	}
	if err == nil {
		err = mgr.publishSnapshot(s.made)
	}
	if err != nil {
		return s.withdraw(err)
	}
	return nil
}

// discard removes a snapshot that has no name.
func (s *snapshotBuilder) discard() {
	if !s.mgr.term.IsDown() {
		_ = s.mgr.fs.RemoveAll(s.folder()) // the next mount removes any rest
		for _, k := range s.made.clones {
			s.mgr.abandonClone(k)
		}
	}
	s.made.close()
}

// withdraw removes a snapshot that may have its name, and returns cause. If the term has ended, it is
// left to the caller's retry, and if it cannot be removed, it is finished.
func (s *snapshotBuilder) withdraw(cause error) error {
	mgr := s.mgr
	if mgr.term.Ctx.Err() != nil || mgr.term.IsDown() || mgr.unfinished.named(s.name) != s.made {
		return cause
	}
	_ = mgr.removeSnapshot(protocol.Meta{Key: s.m.Key}, s.name, "")
	if mgr.unfinished.named(s.name) == s.made {
		mgr.finishInBackground(s.made)
	} else {
		s.discard()
	}
	return cause
}

// awaitSources is AwaitUnlocked for the sources of a snapshot, which get another link. The extent map of a source is
// needed only if its last page is partial, or if the snapshot is finished under NamesMu.
func (s *snapshotBuilder) awaitSources(ctx context.Context, paths []string, open snapshotSource) error {
	for _, p := range paths {
		f, st, err := open(p)
		if err != nil {
			return catalog.Explain(p, "open", err)
		}
		err = s.mgr.maps.AwaitUnlocked(ctx, st.ID)
		if err == nil && (s.locked && !s.early || st.Size%s.mgr.fs.PageSize() != 0) {
			err = s.mgr.maps.Require(ctx, f)
		}
		_ = f.Close()
		if err != nil {
			return err
		}
	}
	return nil
}

// CopySnapshot makes a snapshot named to with the images that the snapshot from has. It pauses no
// I/O.
func (mgr *Manager) CopySnapshot(ctx context.Context, m protocol.Meta, from, to string) error {
	if err := protocol.CheckSnapshotName(from); err != nil {
		return err
	}
	s := &snapshotBuilder{mgr: mgr, m: m, name: to, early: mgr.answersEarly(), copies: true}
	return mgr.vol.ChangeSnapshot(ctx, m, to, "copy of "+from, func() error {
		if made, err := s.prepare(ctx); made || err != nil {
			return err
		}
		if original := mgr.unfinished.named(from); original != nil {
			return mgr.vol.RepeatAfter(func() error { return mgr.finishSnapshot(ctx, original) })
		}
		all, err := mgr.vol.Snapshots.ListWhole(from)
		if err != nil {
			return err
		}
		var paths []string
		for _, one := range all {
			paths, s.taken = append(paths, one.Path), time.Unix(0, one.Taken)
		}
		original := func(p string) (*os.File, protocol.Stat, error) {
			f, st, err := mgr.vol.Snapshots.OpenImage(from, p)
			if err != nil {
				return nil, st, err
			}
			isStub, err := mgr.vol.Chains.IsStub(f)
			if !isStub && err == nil {
				err = errors.Join(reflink.CheckComplete(f), catalog.CheckVerified(f))
			}
			if err != nil {
				return nil, st, errors.Join(err, f.Close())
			}
			return f, st, nil
		}
		if err := s.take(ctx, paths, original); err != nil {
			return err
		}
		protocol.ReportLongWork(ctx)
		return s.conclude()
	})
}
