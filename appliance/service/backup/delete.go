package backup

import (
	"context"
	"fmt"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
)

// DeleteBackup implements server.BackupPoints. It holds the destination as a run does.
func (svc *Service) DeleteBackup(ctx context.Context, order api.DeleteBackup) (out api.BackupDeletion, err error) {
	volume, image, err := api.SplitImage(order.Image)
	if err != nil {
		return out, err
	}
	r, err := svc.newRun(api.RunBackup{Volume: volume, To: order.From, EnvFile: order.EnvFile,
		TimeoutNS: order.TimeoutNS})
	if err != nil {
		return out, err
	}
	ctx, leave, err := svc.registry.admit(ctx)
	if err != nil {
		return out, err
	}
	defer leave()
	err = r.whileHeld(ctx, func(ctx context.Context) error {
		removal, err := r.deleteCopies(ctx, order, archive.StoredPath(image))
		out = api.BackupDeletion{Points: removal.Points, Dropped: removal.Dropped, Freed: removal.Length,
			Warnings: r.result.Warnings}
		return err
	})
	if err == nil && !order.DryRun {
		svc.events.Record(context.WithoutCancel(ctx), records.Event{Kind: "backup.delete", Volume: r.v.Name(),
			Text: fmt.Sprintf("%d copies of image %s were deleted at %s", len(out.Points), order.Image, order.From)})
	}
	return out, operation.APIError(err)
}

func (r *backupRun) deleteCopies(
	ctx context.Context, order api.DeleteBackup, path string,
) (archive.CopyRemoval, error) {
	store, err := destination.Open(ctx, r.options)
	if err != nil {
		return archive.CopyRemoval{}, err
	}
	defer store.Close()
	removal, err := archive.PlanRemoval(ctx, store, r.v.ID, path)
	if err == nil {
		err = r.checkRemoval(ctx, order, path, removal)
	}
	if err != nil || order.DryRun {
		return removal, err
	}
	if r.writer, err = archive.OpenWriter(ctx, store, r.v.ID, r.v.Name(), true); err != nil {
		return removal, err
	}
	r.writer.Sweep(ctx) // the catalog needs room
	if removal, err = r.writer.Remove(ctx, path); err == nil {
		r.warn("the space is not freed until a later run", r.writer.Free(ctx))
	}
	return removal, err
}

// checkRemoval refuses to delete nothing, or without Force the copies of an image that the volume has
// under any name.
func (r *backupRun) checkRemoval(
	ctx context.Context, order api.DeleteBackup, path string, of archive.CopyRemoval,
) error {
	if len(of.Copies) == 0 {
		return api.Errorf(api.NotFound, "destination %s has no copy of image %s", order.From, order.Image).
			WithHint("`lunarctl backup points --from DESTINATION` shows what it has")
	}
	if order.Force {
		return nil
	}
	live, err := r.listVolume(ctx)
	if err != nil {
		return err
	}
	_, named := live.liveIDs[path]
	gone := live.goneFunc()
	exists := func(im archive.Image) bool { return !gone(&im) }
	if named || slices.ContainsFunc(of.Copies, exists) || slices.ContainsFunc(of.Newest, exists) {
		return api.Errorf(api.Refused, "image %s still exists, under this name or another, or one cannot be read",
			order.Image).
			WithHint("--force deletes its copies all the same")
	}
	return nil
}
