package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/snapshot"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// sweepInterval is the time between two checks for what interrupted backups have left.
const sweepInterval = 2 * time.Second

// sweepState records beside which backups a volume was swept.
type sweepState struct {
	swept   bool
	running string // their IDs
}

// RunSweeper deletes the snapshots of backups that were interrupted by the loss of their node. It is a
// failover.TermWork, and sweeps once per term and after each backup.
func (svc *Service) RunSweeper(ctx context.Context, v *volumes.Volume, _ *coordinator.Parts) {
	for state := (sweepState{}); clock.Sleep(ctx, clock.UntilTick(sweepInterval)) == nil; {
		state = svc.sweepIfChanged(ctx, v, state)
	}
}

func (svc *Service) sweepIfChanged(ctx context.Context, v *volumes.Volume, was sweepState) sweepState {
	now := sweepState{swept: true}
	for _, h := range volumes.Backups(svc.deps.Holds.Of(v.ID)) {
		now.running += h.Backup.ID
	}
	if now == was {
		return was
	}
	ctx, cancel := context.WithTimeout(ctx, backupEndLimit)
	defer cancel()
	err := svc.Sweep(ctx, v)
	if err == nil {
		return now
	}
	if ctx.Err() == nil {
		svc.deps.Log.Warn("cannot clean up after an earlier backup yet", "volume", v.Name(), "error", err)
	}
	return sweepState{}
}

// Sweep deletes the snapshots that interrupted backups left on v. It lists them first, and then
// reads which backups are running. In that order, none of them can belong to a later backup.
func (svc *Service) Sweep(ctx context.Context, v *volumes.Volume) error {
	att, release := v.Borrow()
	if att == nil {
		return nil
	}
	defer release()
	before, err := svc.deps.DB.Volume(ctx, v.ID)
	if err != nil {
		return err
	}
	snapshots, err := att.IO.SnapshotEntries(ctx)
	if err != nil {
		return err
	}
	view, err := svc.deps.Membership.View(ctx)
	if err != nil {
		return err
	}
	skip := map[string]bool{} // by backup ID
	for _, h := range volumes.Backups(view.Holds[v.ID]) {
		skip[h.Backup.ID] = true
	}
	before.UnfinishedBackups = slices.DeleteFunc(before.UnfinishedBackups, func(u records.UnfinishedBackup) bool { return skip[u.ID] })
	var errs []error
	for _, s := range snapshots {
		if id, temporary := snapshot.IsTemporary(s.Name); temporary && !skip[id] {
			skip[id] = true
			errs = append(errs, ignoreNotFound(operation.APIError(att.IO.DeleteSnapshot(ctx, s.Name, ""))))
		}
	}
	return errors.Join(append(errs, svc.sweepUnfinished(ctx, v, att, snapshots, before))...)
}

// sweepUnfinished deletes the named snapshots of backups that did not complete. The record before
// has only backups that were not running after it was read, so an entry in both it and the current
// record belongs to a dead backup.
func (svc *Service) sweepUnfinished(
	ctx context.Context, v *volumes.Volume, att *volumes.Attachment, snapshots []protocol.Snapshot, before records.Volume,
) error {
	now, err := svc.deps.DB.Volume(ctx, v.ID)
	if err != nil {
		return err
	}
	var errs []error
	for _, u := range now.UnfinishedBackups {
		if !slices.Contains(before.UnfinishedBackups, u) {
			continue
		}
		left, err := hasSnapshotLeftBy(u, snapshots)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if left {
			if err := ignoreNotFound(operation.APIError(att.IO.DeleteSnapshot(ctx, u.Snapshot, ""))); err != nil {
				errs = append(errs, err)
				continue
			}
			svc.deps.Log.Info("the snapshot of a backup that was cut off is removed", "volume", v.Name(), "snapshot", u.Snapshot, "backup", u.ID)
		}
		errs = append(errs, svc.clearUnfinished(ctx, v, u.ID))
	}
	return errors.Join(errs...)
}

// hasSnapshotLeftBy reports whether the snapshot of an interrupted backup is among all. It fails if that is unknown:
// without its record, the snapshot would pass for that of a completed backup.
func hasSnapshotLeftBy(u records.UnfinishedBackup, all []protocol.Snapshot) (bool, error) {
	for _, s := range all {
		switch {
		case s.Name != u.Snapshot:
		case s.IsPlaceholder():
			return false, fmt.Errorf("snapshot %s cannot be read", s.Name)
		case uint64(s.Set) == u.Set && s.Taken == u.Taken:
			return true, nil
		}
	}
	return false, nil
}

// RecordUnfinished records that a backup's snapshot is to be deleted unless the backup completes.
func (svc *Service) RecordUnfinished(ctx context.Context, v *volumes.Volume, u records.UnfinishedBackup) error {
	_, err := svc.deps.DB.UpdateVolume(ctx, v.ID, func(r *records.Volume) error {
		r.UnfinishedBackups = append(slices.DeleteFunc(r.UnfinishedBackups, func(o records.UnfinishedBackup) bool {
			return o.ID == u.ID
		}), u)
		return nil
	})
	return err
}

// clearUnfinished removes the entry that RecordUnfinished made.
func (svc *Service) clearUnfinished(ctx context.Context, v *volumes.Volume, id string) error {
	_, err := svc.deps.DB.UpdateVolume(ctx, v.ID, func(r *records.Volume) error {
		r.UnfinishedBackups = slices.DeleteFunc(r.UnfinishedBackups, func(o records.UnfinishedBackup) bool { return o.ID == id })
		return nil
	})
	return err
}
