package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
)

// PinBackup serves POST /v1/backup-points/pin.
func (svc *Service) PinBackup(ctx context.Context, r api.PinBackup) (out api.PinnedBackup, err error) {
	out.Point, err = svc.changePins(ctx, r, "pinned", func(s destination.Store, p *archive.VolumePoint) error {
		pin := archive.Pin{Point: p.Name}
		if err := archive.AddPin(ctx, s, p.Folder, pin); err != nil {
			return err
		}
		if svc.mayBeWriting(ctx, p.Folder) {
			out.Warnings = []string{"a running backup may already be expiring this point: list the points " +
				"when the backup has finished"}
			return nil
		}
		left, err := archive.CheckPin(ctx, s, p.Folder, pin)
		if err == nil && len(left) < p.ImageCount() {
			out.Warnings = []string{fmt.Sprintf("images of this point have just expired: the pin keeps %d of %d",
				len(left), p.ImageCount())}
		}
		return err
	})
	return out, err
}

// mayBeWriting reports false only if the database confirms that no backup or cleanup holds the folder's volume.
func (svc *Service) mayBeWriting(ctx context.Context, folder string) bool {
	ctx, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	defer cancel()
	view, err := svc.deps.Membership.View(ctx)
	if err != nil {
		return true
	}
	for id, holds := range view.Holds {
		if strings.HasSuffix(folder, "-"+id) && len(volumes.Backups(holds)) > 0 {
			return true
		}
	}
	return false
}

// UnpinBackup serves POST /v1/backup-points/unpin.
func (svc *Service) UnpinBackup(ctx context.Context, r api.PinBackup) (out api.PinnedBackup, err error) {
	mappings, err := svc.BackupMappings(ctx)
	if err != nil {
		return out, err
	}
	out.Point, err = svc.changePins(ctx, r, "unpinned", func(s destination.Store, p *archive.VolumePoint) error {
		pinned := map[string]bool{}
		err := archive.RemovePins(ctx, s, p.Folder, func(pin archive.Pin) bool {
			pinned[pin.Point] = true
			live := slices.ContainsFunc(mappings, func(m api.BackupMapping) bool { return m.ID == pin.Mapping })
			if live && pin.Point == p.Name {
				out.Warnings = []string{"the point is kept until mapping " + pin.Mapping + " ends"}
			}
			return pin.Point == p.Name && !live
		})
		if err == nil && len(pinned) > 0 && !pinned[p.Name] {
			return api.Errorf(api.NotFound, "point %s is not pinned", p.Name).
				WithHint("use --point with one of: %s", strings.Join(slices.Sorted(maps.Keys(pinned)), ", "))
		}
		return err
	})
	return out, err
}

func (svc *Service) changePins(
	ctx context.Context, r api.PinBackup, done string, change func(destination.Store, *archive.VolumePoint) error,
) (point string, err error) {
	if r.Volume == "" || strings.Contains(r.Volume, "/") {
		return "", api.Errorf(api.Invalid, "a pin keeps all images of a point: specify the volume")
	}
	var ownID string
	if v, err := svc.deps.Volumes.ByName(r.Volume); err == nil {
		ownID = v.ID
	}
	err = svc.withDestination(ctx, r.From, r.EnvFile, 0, func(ctx context.Context, s destination.Store) error {
		return archive.WithVolumePoint(ctx, s, r.Volume, ownID, r.Point, func(p *archive.VolumePoint) error {
			point = p.Name
			return change(s, p)
		})
	})
	if err == nil {
		text := fmt.Sprintf("point %s of %s at %s was %s", point, r.Volume, r.From, done)
		svc.deps.Events.Record(ctx, records.Event{Kind: "backup.pin", Text: text})
	}
	return point, err
}
