package mover

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/records"
	"lunar/datapath/protocol"
)

// cleanTries is how often the end of a move waits for a volume from which only its work files have to go.
// The sweeper removes them later.
const cleanTries = 4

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
		if f, err = a.from.io.File(ctx, a.move.From.Path); isAbsent(err) || err == nil && uint64(f.ID) != a.move.File {
			warning, err = leftCopy, nil
		} else if err == nil {
			err = a.removeArrival(ctx)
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
	err := a.svc.end(ctx, &a.move, func(m *records.Move) error {
		if m.Attempt != a.record.Attempt {
			return records.ErrMoveSuperseded
		}
		a.addProgress(m)
		for _, text := range warnings {
			if text != "" {
				warn(m, text)
			}
		}
		return nil
	})
	if err == nil {
		a.coordinator.ForgetDeparted(protocol.ImageID(a.move.File))
	}
	return err
}

// finish brings the snapshots after the image, deletes what has arrived from the source, and ends the move.
func (a *moveAttempt) finish(ctx context.Context) error {
	a.hasClone.Store(false) // no host writes to the source any more
	a.svc.syncNodes(ctx)
	err := a.findVolumes(ctx)
	if errors.Is(err, errEjected) || err == nil && a.to.volume.Record().Created.After(a.move.Created) {
		return a.conclude(ctx, "the destination was ejected or replaced: the source keeps the image as it was at the swap")
	}
	if err == nil {
		err = a.listSnapshots(ctx)
	}
	if err != nil {
		return err
	}
	warnings, moveErr := a.moveSnapshots(ctx)
	err = untilClosed(ctx, func() error {
		return unlessAbsent(a.from.io.RemoveFile(ctx, a.move.From.Path, protocol.ImageID(a.move.File)))
	})
	if err = errors.Join(moveErr, err); err != nil {
		return err
	}
	return a.conclude(ctx, warnings...)
}

// listSnapshots notes which snapshots are the image's, while no other can have its path.
func (a *moveAttempt) listSnapshots(ctx context.Context) error {
	if a.record.SnapshotsListed {
		return nil
	}
	own, err := a.coordinator.OwnSnapshots(ctx, a.move.From.Path)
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
	at, err := a.presentPath(ctx)
	if err != nil {
		return nil, err
	}
	if err := a.adoptSnapshots(ctx, left, at); err != nil {
		return nil, err
	}
	arrived, err := a.to.io.SnapshotEntries(ctx)
	for i := 0; i < len(left) && err == nil; i++ {
		var warning string
		warning, err = a.dropSnapshot(ctx, left[i], a.arrivedAs(left[i], at, arrived))
		warnings = append(warnings, warning)
	}
	return warnings, err
}

// presentPath returns where the image is, which a user may have renamed since the swap.
func (a *moveAttempt) presentPath(ctx context.Context) (string, error) {
	if f, err := a.to.io.File(ctx, a.move.To.Path); err == nil && uint64(f.ID) == a.record.Arrival {
		return f.Path, nil
	}
	all, err := a.to.io.List(ctx)
	if i := slices.IndexFunc(all, func(s protocol.Stat) bool { return uint64(s.ID) == a.record.Arrival }); i >= 0 {
		return all[i].Path, nil
	}
	return a.move.To.Path, err
}

// spareName is for a snapshot whose name another has taken at the destination.
func (a *moveAttempt) spareName(name string) string {
	suffix := "-moved-" + a.move.ID[:6]
	return name[:min(len(name), protocol.MaxSnapshotName-len(suffix))] + suffix
}

// arrivedAs returns the name under which the destination has a snapshot for the image at a path, or "".
func (a *moveAttempt) arrivedAs(s protocol.Snapshot, at string, arrived []protocol.Snapshot) string {
	for _, other := range arrived {
		if other.Path == at && other.Taken == s.Taken && other.Size == s.Size &&
			(other.Name == s.Name || other.Name == a.spareName(s.Name)) {
			return other.Name
		}
	}
	return ""
}

// adoptSnapshots copies those that were taken last, unless the move is given up, and makes snapshots of all copies.
func (a *moveAttempt) adoptSnapshots(ctx context.Context, all []protocol.Snapshot, at string) error {
	arrived, err := a.to.io.SnapshotEntries(ctx)
	if err == nil {
		err = a.takeWork(ctx)
	}
	if err != nil {
		return err
	}
	all = slices.DeleteFunc(slices.Clone(all), func(s protocol.Snapshot) bool { return a.arrivedAs(s, at, arrived) != "" })
	if !a.record.Cancel && a.record.Failure == "" {
		if err := a.whileReporting(ctx, func(ctx context.Context) error { return a.copyLate(ctx, all) }); err != nil {
			return err
		}
	}
	for _, s := range all {
		from := a.copyPath(s.ID)
		if a.copies[from] == 0 {
			continue
		}
		err := a.to.io.AdoptSnapshot(ctx, from, a.copies[from], s.Name, at, s.Taken)
		if errors.Is(err, fs.ErrExist) {
			err = a.to.io.AdoptSnapshot(ctx, from, a.copies[from], a.spareName(s.Name), at, s.Taken)
		}
		if err != nil && !errors.Is(err, fs.ErrExist) {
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
		warning = fmt.Sprintf("snapshot %s has stayed on volume %s", s.Name, source)
		if a.record.Failure != "" {
			warning += ": " + a.record.Failure
		}
		return warning, nil
	}
	if name != s.Name {
		warning = fmt.Sprintf("snapshot %s is now named %s, since volume %s has another", s.Name, name, a.to.volume.Name())
	}
	err = untilClosed(ctx, func() error { return unlessAbsent(a.from.io.DeleteListedSnapshot(ctx, s, false)) })
	if errors.Is(err, unix.EBUSY) {
		return fmt.Sprintf("snapshot %s is in use on volume %s, and is there too", s.Name, source), nil
	}
	return warning, err
}
