package mover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/records"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
)

// cleanTries is how often the end of a move waits for a volume from which only its work files have to go.
// The sweeper removes them later.
const cleanTries = 4

const lostDestination = "the destination was ejected or replaced after the cutover: the image's LUNs refer to the " +
	"new location, and the source may still have the image as it was at the cutover, which cannot be mapped"

// undo removes all that a move has made before its swap, and ends it.
func (a *moveAttempt) undo(ctx context.Context) error {
	var warning string
	err := a.findVolumes(ctx)
	if err == nil {
		err = a.takeWork(ctx)
	}
	if err == nil && a.record.Arrival != 0 {
		// A database that was put back may not know of the swap, and the copy may be all that there is.
		var f protocol.File
		if f, err = a.from.io.File(ctx, a.move.From.Path); isUnreachable(err) || err == nil && uint64(f.ID) != a.move.File {
			warning, err = leftCopy, nil
		} else if err == nil {
			err = a.removeUnlessLive(ctx)
		}
	}
	switch {
	case a.record.Arrival == 0 || err == nil:
	case errors.Is(err, errEjected):
		warning = leftCopy
	default:
		return err // the copy must stay hidden
	}
	return a.conclude(ctx, warning)
}

// removeUnlessLive is removeArrival, but keeps a copy that hosts have used.
func (a *moveAttempt) removeUnlessLive(ctx context.Context) error {
	by, err := a.from.att.SupersededBy(ctx, a.move.From.Path)
	if err != nil || by != "" {
		return err
	}
	return a.removeArrival(ctx)
}

// conclude removes the work files and ends the move, with these warnings.
func (a *moveAttempt) conclude(ctx context.Context, warnings ...string) error {
	for _, side := range []volumeSide{a.from, a.to} {
		if side.io == nil {
			continue
		}
		if err := side.removeAt(ctx, folderOf(&a.move)); err != nil && a.failures < cleanTries {
			return err
		}
	}
	ended, err := a.svc.end(ctx, &a.move, func(m *records.Move) error {
		if m.Attempt != a.record.Attempt {
			return records.ErrMoveSuperseded
		}
		if a.addProgress(m); a.lost {
			m.State, m.Failure, m.Lost = records.MoveFailed, lostDestination, true
		}
		for _, text := range warnings {
			if text != "" {
				warn(m, text)
			}
		}
		return nil
	})
	if err == nil {
		a.record = ended
	}
	return err
}

// finish brings the snapshots after the image, deletes what has arrived from the source, and ends the move.
func (a *moveAttempt) finish(ctx context.Context) error {
	a.hasClone.Store(false) // no host writes to the source any more
	a.svc.syncNodes(ctx)
	err := a.findVolumes(ctx)
	// The old file stays hidden until the move ends, so only a move that leaves it behind has to wait for its mark.
	marked := a.coordinator.Departures.MarkSuperseded(ctx, a.move.From.Path, protocol.ImageID(a.move.File),
		a.destinationName())
	if marked != nil {
		a.svc.deps.Log.Warn("cannot mark the old file of a moved image", "image", a.move.From.Path, "error", marked)
	}
	if a.lost = errors.Is(err, errEjected) && a.from.io != nil; a.lost {
		switch {
		case marked == nil:
			return a.conclude(ctx)
		case a.record.Cancel:
			return a.conclude(ctx, "the source file could not be marked as outdated: "+marked.Error())
		}
		return marked
	}
	if err == nil {
		err = a.listSnapshots(ctx)
	}
	if err != nil {
		return err
	}
	warnings, err := a.moveSnapshots(ctx)
	if err == nil {
		err = a.removeSource(ctx)
	}
	if err != nil {
		return err
	}
	return a.conclude(ctx, warnings...)
}

func (a *moveAttempt) destinationName() string {
	return cmp.Or(a.svc.deps.Volumes.Names()[a.move.To.VolumeID], "?") + "/" + a.move.To.Path
}

// checkNotSuperseded fails a move whose source has moved before. If it was this move, a restored database has forgotten
// the swap, and the copy at the destination has the later writes.
func (a *moveAttempt) checkNotSuperseded(ctx context.Context) error {
	by, err := a.from.att.SupersededBy(ctx, a.move.From.Path)
	if by != "" {
		return fatal("the image has already moved to %s, and this file lacks the writes since then", by)
	}
	return err
}

// removeSource deletes the old file once the destination's disk has taken a change. Without that disk, the file is
// all that is left.
func (a *moveAttempt) removeSource(ctx context.Context) error {
	if err := a.findVolumes(ctx); err != nil { // snapshots may have taken hours
		return err
	}
	// This change needs no free space. The folder is absent only if an earlier attempt has deleted the file.
	now := time.Now().UnixNano()
	err := a.to.io.ChangeFile(ctx, folderOf(&a.move), 0, protocol.FileChange{Modified: &now})
	if unlessAbsent(err) != nil {
		return err
	}
	return untilClosed(ctx, func() error {
		return unlessUnreachable(a.from.io.RemoveFile(ctx, a.move.From.Path, protocol.ImageID(a.move.File)))
	})
}

// listSnapshots notes which snapshots are the image's, while no other can have its path.
func (a *moveAttempt) listSnapshots(ctx context.Context) error {
	if a.record.SnapshotsListed {
		return nil
	}
	own, err := a.coordinator.Snapshots.OwnSnapshots(ctx, a.move.From.Path)
	if err != nil {
		return err
	}
	return a.store(ctx, func(m *records.Move) {
		m.Snapshots, m.SnapshotsListed = nil, true
		for _, s := range own {
			m.Snapshots = append(m.Snapshots, records.MovedSnapshot{Name: s.Name, File: uint64(s.ID), Taken: s.Taken})
		}
	})
}

// moveSnapshots deletes a snapshot from the source only when it has seen it at the destination.
func (a *moveAttempt) moveSnapshots(ctx context.Context) (warnings []string, err error) {
	if len(a.record.Snapshots) == 0 {
		return nil, nil
	}
	left, err := a.from.io.SnapshotEntries(ctx)
	if err != nil {
		return nil, err
	}
	left = slices.DeleteFunc(left, func(s protocol.Snapshot) bool {
		return !slices.ContainsFunc(a.record.Snapshots, func(m records.MovedSnapshot) bool { return m.File == uint64(s.ID) })
	})
	if err := a.adoptSnapshots(ctx, left); err != nil {
		return nil, err
	}
	arrived, err := a.to.io.SnapshotEntries(ctx)
	for i := 0; i < len(left) && err == nil; i++ {
		var warning string
		if warning, err = a.dropSnapshot(ctx, left[i], a.arrivedAs(left[i], arrived)); warning != "" && a.move.Forward {
			warning += "; Kubernetes no longer finds it"
		}
		warnings = append(warnings, warning)
	}
	return warnings, err
}

// openArrival opens the image, which a user may have renamed since the swap. It returns nil if it has been deleted
// or replaced.
func (a *moveAttempt) openArrival(ctx context.Context) (*volume.Image, error) {
	id := protocol.ImageID(a.record.Arrival)
	if image, err := a.to.open(ctx, a.move.To.Path, id); err == nil || unlessUnreachable(err) != nil {
		return image, err
	}
	all, err := a.to.io.List(ctx)
	if i := slices.IndexFunc(all, func(s protocol.Stat) bool { return s.ID == id }); i >= 0 {
		return a.to.open(ctx, all[i].Path, id)
	}
	return nil, err
}

// spareName is for a snapshot whose name another has taken at the destination.
func (a *moveAttempt) spareName(name string) string {
	suffix := "-moved-" + a.move.ID[:6]
	return name[:min(len(name), protocol.MaxSnapshotName-len(suffix))] + suffix
}

// arrivedAs returns the name of the destination's snapshot that is the copy of s, or "".
func (a *moveAttempt) arrivedAs(s protocol.Snapshot, arrived []protocol.Snapshot) string {
	i := slices.IndexFunc(a.record.Snapshots, func(m records.MovedSnapshot) bool { return m.File == uint64(s.ID) })
	for _, other := range arrived {
		if uint64(other.ID) == a.record.Snapshots[i].Copy && other.Taken == s.Taken && other.Size == s.Size {
			return other.Name
		}
	}
	return ""
}

// adoptSnapshots copies those that were taken last, unless the move is given up, and makes snapshots of all copies.
func (a *moveAttempt) adoptSnapshots(ctx context.Context, all []protocol.Snapshot) error {
	if !a.to.sharesBlocks() {
		return nil // they were taken just before the swap, and stay
	}
	arrived, err := a.to.io.SnapshotEntries(ctx)
	if err == nil {
		err = a.takeWork(ctx)
	}
	if err != nil {
		return err
	}
	all = slices.DeleteFunc(slices.Clone(all), func(s protocol.Snapshot) bool { return a.arrivedAs(s, arrived) != "" })
	all = slices.DeleteFunc(all, isDamaged) // they stay on the source, since even a finished copy may have wrong data
	if a.isGivenUp() {
		all = slices.DeleteFunc(all, isUnexamined)
	} else {
		if i := slices.IndexFunc(all, isUnexamined); i >= 0 {
			return fmt.Errorf("snapshot %s cannot be checked for damage: %w", all[i].Name, unix.EIO)
		}
		if err := a.whileReporting(ctx, func(ctx context.Context) error { return a.copyLate(ctx, all) }); err != nil {
			return err
		}
	}
	err = a.store(ctx, func(m *records.Move) {
		for i, s := range m.Snapshots {
			m.Snapshots[i].Copy = cmp.Or(uint64(a.copies[a.copyPath(protocol.ImageID(s.File))]), s.Copy)
		}
	})
	if err != nil {
		return err
	}
	image, err := a.openArrival(ctx) // which keeps its name while it is open
	if image == nil {
		return err
	}
	for i := 0; i < len(all) && err == nil; i++ {
		err = a.adopt(ctx, all[i], image.Path())
	}
	return errors.Join(err, closeImages(ctx, image))
}

// adopt makes the copy of s, if there is one, a snapshot of the image at a path.
func (a *moveAttempt) adopt(ctx context.Context, s protocol.Snapshot, at string) error {
	from := a.copyPath(s.ID)
	if a.copies[from] == 0 {
		return nil
	}
	for _, name := range []string{s.Name, a.spareName(s.Name)} {
		err := a.to.io.AdoptSnapshot(ctx, from, a.copies[from], name, at, s.Taken)
		if errors.Is(err, unix.ENOSPC) && a.isGivenUp() {
			return nil // it stays on the source
		}
		if errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("the destination volume has lost the copy, possibly after a disk error: %w", err)
		}
		if !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}

func (a *moveAttempt) copyLate(ctx context.Context, snapshots []protocol.Snapshot) error {
	points, err := a.listPoints(ctx, snapshots)
	for i := 0; i < len(points) && err == nil; i++ {
		if points[i].snapshot != "" {
			err = a.copyPoint(ctx, points[i], points)
		}
	}
	return err
}

// dropSnapshot deletes a snapshot from the source if the destination has it under some name, and returns a warning
// unless all is as it should be.
func (a *moveAttempt) dropSnapshot(ctx context.Context, s protocol.Snapshot, name string) (warning string, err error) {
	source := a.from.volume.Name()
	if name == "" {
		warning = fmt.Sprintf("snapshot %s remains on volume %s", s.Name, source)
		if a.record.Failure != "" {
			warning += ": " + a.record.Failure
		}
		return warning, nil
	}
	if name != s.Name {
		warning = fmt.Sprintf("snapshot %s is now named %s, because its name is already in use on volume %s",
			s.Name, name, a.to.volume.Name())
	}
	err = untilClosed(ctx, func() error { return unlessAbsent(a.from.io.DeleteListedSnapshot(ctx, s, false)) })
	if errors.Is(err, unix.EBUSY) {
		return fmt.Sprintf("snapshot %s is in use on volume %s, so a copy remains there", s.Name, source), nil
	}
	return warning, err
}
