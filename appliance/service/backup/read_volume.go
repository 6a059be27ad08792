package backup

import (
	"context"
	"errors"
	"maps"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
)

// VolumeRead asks for some images of a restore point, one after the other and without their setup.
type VolumeRead struct {
	From, EnvFile, Volume, Point string

	Job      *operation.Job
	Wanted   func(path string) bool
	Prepare  func(ctx context.Context, path string) (image string, err error) // returns a VOLUME/PATH that is free
	Restored func(ctx context.Context, path string) error                     // may be repeated
}

// ReadVolume restores the wanted images and returns their paths. It leaves out a damaged one, with a warning.
func (svc *Service) ReadVolume(ctx context.Context, r VolumeRead) (paths, warnings []string, err error) {
	err = svc.withDestination(ctx, r.From, r.EnvFile, 0, func(ctx context.Context, s destination.Store) error {
		return archive.WithVolumePoint(ctx, s, r.Volume, "", r.Point, func(p *archive.VolumePoint) error {
			var refusal *api.Error
			if warnings, refusal = svc.checkPlain(ctx, s, r.From, r.EnvFile, p.Folder); refusal != nil {
				return refusal
			}
			copies, err := p.Copies(nil, "")
			if err != nil {
				return err
			}
			for _, path := range slices.Sorted(maps.Keys(copies)) {
				if !r.Wanted(path) || slices.Contains(paths, path) {
					continue
				}
				switch err := svc.readImage(ctx, &r, p, copies[path], path); {
				case errors.Is(err, qcow2.ErrDamaged):
					warnings = append(warnings, damagedCopyError(copies[path], r.From, err).Message)
				case err != nil:
					return err
				default:
					paths = append(paths, path)
				}
			}
			return nil
		})
	})
	return paths, warnings, err
}

func (svc *Service) readImage(
	ctx context.Context, r *VolumeRead, p *archive.VolumePoint, c *archive.Copy, path string,
) error {
	image, err := r.Prepare(ctx, path)
	if err != nil {
		return err
	}
	svc.deps.Jobs.SetTotal(r.Job, c.Size)
	r.Job.SetDone(0)
	err = p.Read(ctx, c, func() error {
		_, err := svc.importCopy(ctx, c, image, restoreMeter{job: r.Job})
		return err
	})
	if err != nil {
		return err
	}
	return r.Restored(ctx, path)
}
