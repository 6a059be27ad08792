package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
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
	if err := svc.peers.Require(ctx, api.FeatureRestoreInPlace); err != nil {
		return out, err
	}
	ctx, job := svc.jobs.Start(ctx, "backup.restore", r.Image, 0)
	defer svc.jobs.End(job)
	var tried *archive.Copy
	restore := func(ctx context.Context, c *archive.Copy) error {
		tried = c
		svc.jobs.SetTotal(job, c.Size)
		order, err := replacementBy(ctx, c, cmp.Or(r.As, c.Volume+"/"+image), r.Force)
		if err == nil {
			out, err = svc.transfers.Replace(ctx, order, func(p api.TransferPoint) error { return sendCopy(ctx, c, p, job) })
		}
		return err
	}
	err = svc.withDestination(ctx, r.From, r.EnvFile, r.TimeoutNS, func(ctx context.Context, s destination.Store) error {
		err := archive.WithCopy(ctx, s, volume, image, r.Point, func(c *archive.Copy) error { return restore(ctx, c) })
		if tried != nil && errors.Is(err, qcow2.ErrDamaged) {
			return svc.reportDamagedCopy(ctx, r.RestoreBackup, tried, err)
		}
		return err
	})
	if err != nil {
		return api.ReplacedImage{}, err
	}
	out.Point = tried.Point
	text := fmt.Sprintf("image %s was restored in place from %s of point %s at %s",
		out.Image.Name(), r.Image, out.Point, r.From)
	if out.Snapshot != "" {
		text += "; snapshot " + out.Snapshot + " has what it held before"
	}
	svc.events.Record(ctx, records.Event{Kind: "backup.restore", Volume: out.Image.Volume, Text: text})
	return out, nil
}

func replacementBy(ctx context.Context, c *archive.Copy, image string, force bool) (transfer.Replacement, error) {
	data, err := c.DataBytes(ctx)
	return transfer.Replacement{Image: image, Size: c.Size, Data: data, Force: force,
		Snapshot: time.Now().UTC().Format(replacedSnapshot)}, err
}
