package backup

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
)

// DeleteBackup serves POST /v1/backup-points/delete.
func (svc *Service) DeleteBackup(ctx context.Context, order api.DeleteBackup) (api.BackupDeletion, error) {
	c, err := svc.newDeletion(order)
	if err != nil {
		return api.BackupDeletion{}, err
	}
	return c.execute(ctx, "backup.delete")
}

func (svc *Service) newDeletion(order api.DeleteBackup) (c *folderCleanup, err error) {
	c = &folderCleanup{svc: svc, order: order, selection: archive.Cleanup{Series: order.Series}}
	selects := order.Image != "" || len(order.Points) > 0 || len(order.Series) > 0
	switch {
	case (order.Image == "") == (order.Volume == ""):
		return nil, api.Errorf(api.Invalid, "specify either an image or a volume")
	case selects == order.All || slices.Contains(order.Points, ""):
		return nil, api.Errorf(api.Invalid, "it is not clear what to delete").
			WithHint("specify an image, --point or --series; or only the volume, with --all")
	case order.Image != "":
		c.order.Volume, c.selection.Image, err = api.SplitImage(order.Image)
		c.selection.Image = archive.StoredPath(c.selection.Image)
	}
	return c, err
}

// PruneBackups serves POST /v1/backup-points/prune.
func (svc *Service) PruneBackups(ctx context.Context, order api.PruneBackups) (api.BackupDeletion, error) {
	c, err := svc.newPruning(order)
	if err != nil {
		return api.BackupDeletion{}, err
	}
	return c.execute(ctx, "backup.prune")
}

func (svc *Service) newPruning(order api.PruneBackups) (*folderCleanup, error) {
	if strings.TrimSpace(order.Keep) == "" || order.Volume == "" {
		return nil, api.Errorf(api.Invalid, "a volume and a retention policy are required").
			WithHint("such as --keep '7 daily'")
	}
	policy, zone, err := parseKeep(order.Keep, order.Zone)
	return &folderCleanup{svc: svc, selection: archive.Cleanup{Series: order.Series, Keep: &policy, Zone: zone},
		order: api.DeleteBackup{Volume: order.Volume, From: order.From, EnvFile: order.EnvFile, DryRun: order.DryRun,
			TakeOver: order.TakeOver, TimeoutNS: order.TimeoutNS}}, err
}

// checkDeletion refuses to delete nothing, or without Force an image's last good copy. Who names an image
// that the volume no longer has means just that.
func (c *folderCleanup) checkDeletion(plan archive.CopyRemoval) error {
	switch image := c.selection.Image; {
	case len(plan.Points) == 0 && (image != "" || len(c.order.Points) > 0):
		return c.nothingError(cmp.Or(c.order.Image, c.order.Volume) + " that matches the selection")
	case c.order.Force:
		return nil
	case image != "" && len(c.order.Points)+len(c.order.Series) == 0 && c.mayExist(plan):
		return api.Errorf(api.Refused,
			"image %s still exists, under this name or another, or its deletion cannot be confirmed",
			c.order.Image).WithForceHint("--force deletes its copies anyway")
	case len(plan.LastGood) == 0 || c.order.DryRun || image != "" && !c.mayExist(plan):
		return nil
	}
	return api.Errorf(api.Refused, "that would leave %s without a good copy of %s", c.order.From,
		strings.Join(imageNames(c.folder.Volume, plan.LastGood), ", ")).WithForceHint("--force deletes them anyway")
}

// mayExist reports whether the volume may have the selected image, under any name.
func (c *folderCleanup) mayExist(plan archive.CopyRemoval) bool {
	if c.live == nil {
		return true
	}
	_, named := c.live.liveIDs[c.selection.Image]
	exists := func(im archive.Image) bool { return !c.writer.Gone(&im) }
	return named || slices.ContainsFunc(plan.Copies, exists) || slices.ContainsFunc(plan.Newest, exists)
}

// makeRoom applies the run's retention to a destination that had no room for its point, and reports whether
// that has freed any.
func (r *backupRun) makeRoom(ctx context.Context, store destination.Store) (freed bool, err error) {
	live, err := r.listVolume(ctx)
	if err != nil {
		return false, err
	}
	if _, err := r.openArchive(ctx, store); err != nil {
		return false, err
	}
	live.inform(r.writer)
	expiry := archive.Cleanup{Series: []string{r.order.Series}, Keep: &r.policy, Zone: r.zone, AsInRun: true}
	if len(r.writer.Plan(expiry).Points) == 0 {
		return false, nil
	}
	done, err := r.writer.Clean(ctx, expiry)
	if r.result.Expired = done.Dropped; api.CodeOf(err) == api.Full {
		err = nil
	}
	if err == nil {
		r.warn("the space of expired points is not freed yet", destination.Compact(ctx, store))
	}
	r.reportDamage(ctx, live)
	return done.Length > 0, err
}
