package backup

import (
	"context"
	"path"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
)

// volumeFolder is a destination that lists only the folder of one volume.
type volumeFolder struct {
	destination.Store
	volumeID string
}

// List implements destination.Store.
func (f volumeFolder) List(ctx context.Context) ([]destination.Entry, error) {
	all, err := f.Store.List(ctx)
	foreign := func(e destination.Entry) bool { return !strings.HasSuffix(path.Dir(e.Name), "-"+f.volumeID) }
	return slices.DeleteFunc(all, foreign), err
}

// VolumePoints lists the points of the volume with that ID, whatever names it has had. It reads no other
// volume's catalog.
func (svc *Service) VolumePoints(ctx context.Context, from, envFile, id string) (all []api.BackupPoint, err error) {
	err = svc.withDestination(ctx, from, envFile, 0, func(ctx context.Context, s destination.Store) (err error) {
		all, err = archive.Points(ctx, volumeFolder{s, id}, "")
		return err
	})
	return all, err
}
