package images

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
)

// exemptImage notes whether an image needs no backup.
func (svc *Service) exemptImage(ctx context.Context, volume, path string, exempt bool) (api.Image, error) {
	image, err := svc.Image(ctx, volume, path)
	if err != nil {
		return image, err
	}
	v, err := svc.deps.Volumes.ByName(volume)
	if err == nil {
		err = svc.deps.Settings.Change(ctx, v, image.Path, func(s *records.ImageSettings) { s.BackupExempt = exempt })
	}
	if err != nil {
		return image, operation.APIError(err)
	}
	text := "image " + image.Name() + " is no longer exempt from backups"
	if image.BackupExempt = exempt; exempt {
		text = "image " + image.Name() + " is exempt from backups"
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "image.exempt", Volume: image.Volume, Text: text})
	return image, nil
}
