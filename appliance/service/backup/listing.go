package backup

import (
	"context"
	"path"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/setup"
)

// BackupPoints serves GET /v1/backup-points.
func (svc *Service) BackupPoints(ctx context.Context, from, envFile, volume string) ([]api.BackupPoint, error) {
	var l api.BackupListing
	err := svc.listDestination(ctx, from, envFile, func(ctx context.Context, s destination.Store) (err error) {
		if strings.Contains(volume, "/") {
			l, err = svc.listPoints(ctx, s, volume)
		} else {
			l.Points, err = archive.Points(ctx, s, volume)
		}
		return err
	})
	return l.Points, err
}

// BackupListing serves GET /v1/backup-points/listing.
func (svc *Service) BackupListing(ctx context.Context, from, envFile, volume string) (l api.BackupListing, err error) {
	err = svc.listDestination(ctx, from, envFile, func(ctx context.Context, s destination.Store) (err error) {
		if l, err = svc.listPoints(ctx, s, volume); err != nil {
			return err
		}
		for _, folder := range foldersOf(l.Points) {
			warnings, refusal := svc.checkPlain(ctx, s, from, envFile, folder)
			if l.Warnings = append(l.Warnings, warnings...); refusal != nil {
				l.Warnings = append(l.Warnings, refusal.Message)
			}
		}
		l.Warnings = slices.Compact(l.Warnings) // all folders have one password
		return nil
	})
	return l, err
}

// listDestination opens a destination for a listing.
func (svc *Service) listDestination(
	ctx context.Context, from, envFile string, list func(context.Context, destination.Store) error,
) error {
	return svc.withDestination(ctx, from, envFile, 0, func(ctx context.Context, s destination.Store) error {
		return list(ctx, svc.withAlertedMarks(ctx, s, destination.Options{Location: from, EnvFile: envFile}))
	})
}

// listPoints lists the points of all volumes, of one, or of an image, and says where each copy's disk is now.
func (svc *Service) listPoints(ctx context.Context, s destination.Store, of string) (l api.BackupListing, err error) {
	live, _ := svc.readLiveDisks(ctx) // a node without its database still lists backups
	volume, image, isImage := strings.Cut(of, "/")
	if !isImage {
		return archive.Listing(ctx, s, volume, readIdentities, live.annotate)
	}
	if _, _, err := api.SplitImage(of); err != nil {
		return l, err
	}
	err = archive.WithSurvey(ctx, s, volume, func(survey *archive.Survey) error {
		index, disks := survey.Disks(ctx, readIdentities), map[archive.Disk]bool{}
		if named, err := archive.ByName(image, "")(survey); err == nil {
			disks[index.DiskOf(named)] = true
		}
		if d := live.byName[of]; d != nil {
			disk, saved := index.DiskOfLive(d.VolumeID, d.ID, d.NAA)
			disks[disk] = saved
		}
		l = api.BackupListing{Unread: survey.Unread, Warnings: index.Warnings}
		l.Points = index.Describe(func(c *archive.Copy, disk archive.Disk, out *api.BackupFile) bool {
			isNamed := c.Path == image && (c.Volume == volume || c.Folder() == volume)
			return (isNamed || disks[disk]) && live.annotate(c, disk, out)
		})
		l.Points = slices.DeleteFunc(l.Points, func(p api.BackupPoint) bool { return len(p.Images) == 0 })
		slices.SortStableFunc(l.Points, func(a, b api.BackupPoint) int { return a.Taken.Compare(b.Taken) })
		return nil
	})
	return l, err
}

// annotate is an archive.Annotator.
func (l *liveDisks) annotate(c *archive.Copy, disk archive.Disk, out *api.BackupFile) bool {
	now := l.find(c, disk.NAA, out.Image)
	isDisk := func(d *setup.LiveDisk) bool { return d == l.byName[out.Image] || !l.mayBeTwin(c, d) }
	if i := slices.IndexFunc(now, isDisk); i >= 0 {
		out.Now = now[i].Name()
	} else if file := l.fileOf(c); file != nil {
		out.Now = file.Name()
	}
	return true
}

// foldersOf returns the folders of points.
func foldersOf(points []api.BackupPoint) (folders []string) {
	for _, p := range points {
		if len(p.Images) > 0 {
			folders = append(folders, path.Dir(p.Images[0].File))
		}
	}
	slices.Sort(folders)
	return slices.Compact(folders)
}
