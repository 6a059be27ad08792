package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/setup"
	"lunar/appliance/service/transfer"
)

// replacedSnapshot is the time layout that names the snapshot of what a restore in place replaces.
const replacedSnapshot = "before-restore-20060102-150405.000"

// RestoreInPlace implements server.BackupPoints.
func (svc *Service) RestoreInPlace(ctx context.Context, r api.RestoreInPlace) (out api.ReplacedImage, err error) {
	volume, image, err := api.SplitImage(r.Image)
	if err != nil {
		return out, err
	}
	pacer, err := newPacer(r.Bandwidth)
	if err != nil {
		return out, err
	}
	if err := svc.peers.Require(ctx, api.FeatureRestoreInPlace); err != nil {
		return out, err
	}
	ctx, job := svc.jobs.Start(ctx, "backup.restore", r.Image, 0)
	defer svc.jobs.End(job)
	var tried *archive.Copy
	var swapErr error
	restore := func(ctx context.Context, c *archive.Copy) error {
		// WithCopy repeats a failed call if a run has changed the destination meanwhile.
		if swapErr != nil {
			return swapErr // the image may have been replaced
		}
		if tried != nil && tried.Point != c.Point { // a new one holds what the user wants to be rid of
			return api.Errorf(api.Busy, "image %s was not replaced: a backup has changed the destination while "+
				"point %s was read", r.Image, tried.Point).WithHint("try again, with --point")
		}
		tried = c
		svc.jobs.SetTotal(job, c.Size)
		order, warnings, err := svc.planReplacement(ctx, c, &r)
		if err != nil {
			return err
		}
		filled := false
		out, err = svc.transfers.Replace(ctx, order, func(p api.TransferPoint) error {
			err := svc.sendCopy(ctx, c, p, restoreMeter{job, pacer})
			filled = err == nil
			return err
		})
		if out.Warnings = append(warnings, out.Warnings...); filled {
			swapErr = err
		}
		return err
	}
	err = svc.withDestination(ctx, r.From, r.EnvFile, r.TimeoutNS, func(ctx context.Context, s destination.Store) error {
		err := archive.WithCopy(ctx, s, volume, image, r.Point, func(c *archive.Copy) error {
			warnings, refusal := svc.checkPlain(ctx, s, r.From, r.EnvFile, c.Folder())
			if refusal != nil {
				return refusal
			}
			err := restore(ctx, c)
			out.Warnings = append(warnings, out.Warnings...)
			return err
		})
		if tried != nil && errors.Is(err, qcow2.ErrDamaged) {
			return svc.reportDamagedCopy(ctx, r.RestoreBackup, tried, err)
		}
		return err
	})
	if err != nil {
		return api.ReplacedImage{}, err
	}
	out.Point = tried.Point
	done, kept := "image "+out.Image.Name()+" was restored in place from ", ""
	if out.Snapshot != "" {
		kept = "; snapshot " + out.Snapshot + " has what it held before"
	}
	source := fmt.Sprintf("%s of point %s at %s", r.Image, out.Point, r.From)
	svc.recordRestore(ctx, tried.Folder(), out.Image.Volume, done+source+kept, done+"a backup"+kept)
	return out, nil
}

// planReplacement says how a copy is to replace an image. A deleted one is made as the point describes it.
func (svc *Service) planReplacement(
	ctx context.Context, c *archive.Copy, r *api.RestoreInPlace,
) (order transfer.ImageReplacement, warnings []string, err error) {
	order = transfer.ImageReplacement{Image: cmp.Or(r.As, c.Volume+"/"+c.Path), Size: c.Size, Force: r.Force,
		Snapshot: time.Now().UTC().Format(replacedSnapshot)}
	volume, path, err := api.SplitImage(order.Image)
	if err != nil {
		return order, nil, err
	}
	v, err := svc.volumes.ByName(volume)
	if err != nil {
		return order, nil, err
	}
	if order.Data, err = c.DataBytes(ctx); err != nil {
		return order, nil, err
	}
	_, err = svc.images.Image(ctx, volume, path)
	if err == nil && r.As == "" && c.VolumeID() != v.ID {
		return order, nil, api.Errorf(api.Refused, "point %s in folder %s is of another volume named %s",
			c.Point, c.Folder(), volume).WithHint("choose one of this volume with --point; or confirm it with --as %s",
			order.Image)
	}
	if api.CodeOf(err) != api.NotFound {
		return order, nil, err
	}
	saved, unknown := savedImageOf(ctx, c)
	if order.Thick = saved.Thick; r.As != "" { // the saved image may well exist
		return order, nil, nil
	}
	if err := svc.checkNotRenamed(ctx, v, c, saved.NAA); err != nil {
		return order, nil, err
	}
	if unknown == nil {
		_, unknown = svc.setups.Plan(ctx, v.ID, &setup.Description{Images: []setup.Image{saved}}, setup.Disks)
	}
	if unknown != nil {
		return order, []string{fmt.Sprintf("%s does not get its identity from point %s: %v",
			order.Image, c.Point, unknown)}, nil
	}
	order.Identity = records.DiskID{NAA: saved.NAA, Serial: saved.Serial}
	return order, nil, nil
}

// savedImageOf returns what the setup of a copy's point says about its image.
func savedImageOf(ctx context.Context, c *archive.Copy) (setup.Image, error) {
	data, err := c.Setup(ctx)
	if err != nil || data == nil {
		return setup.Image{}, cmp.Or(err, errors.New("it holds no setup"))
	}
	d, err := setup.Decode(data)
	if err != nil {
		return setup.Image{}, err
	}
	i := slices.IndexFunc(d.Images, func(im setup.Image) bool { return im.Path == c.Path })
	if i < 0 {
		return setup.Image{}, errors.New("its setup lacks the image")
	}
	return d.Images[i], nil
}

// checkNotRenamed refuses to make an image again that the volume has under another name.
func (svc *Service) checkNotRenamed(ctx context.Context, v *volumes.Volume, c *archive.Copy, naa string) error {
	now, err := svc.setups.Capture(ctx, v.ID, setup.Disks)
	if err != nil {
		return err
	}
	for _, im := range now.Images {
		if im.Path != c.Path && (naa != "" && im.NAA == naa || im.ID != 0 && im.ID == c.LiveID) {
			return api.Errorf(api.Refused, "image %s/%s is now named %s", v.Name(), c.Path, im.Path).
				WithHint("to replace that one, give --as %s/%s", v.Name(), im.Path)
		}
	}
	return nil
}
