package volumeops

import (
	"context"
	"fmt"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
)

// SetSnapshotFormat serves PUT /v1/volumes/{volume}/snapshot-format.
func (svc *Service) SetSnapshotFormat(ctx context.Context, name string, r api.SetSnapshotFormat) (api.Volume, error) {
	v, err := svc.volumes.ByName(name)
	if err != nil {
		return api.Volume{}, err
	}
	if err := svc.setSnapshotFormat(ctx, v, r.Format); err != nil {
		return api.Volume{}, operation.APIError(err)
	}
	return svc.describe(ctx, v), nil
}

func (svc *Service) setSnapshotFormat(ctx context.Context, v *volumes.Volume, format api.SnapshotFormat) error {
	if err := format.Check(); err != nil {
		return err
	}
	if record := v.Record(); record.NewSnapshotFormat() == "" {
		return api.Errorf(api.Invalid, "volume %s uses %s, which does not support snapshots",
			record.Name, record.FileSystem).
			WithHint("snapshots need a volume with XFS")
	}
	end, err := svc.changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	record, err := svc.db.UpdateVolume(ctx, v.ID, func(record *records.Volume) error {
		record.SnapshotFormat = string(format)
		record.HasChains = record.HasChains || format == api.FormatCopyBeforeWrite
		return nil
	})
	if err != nil {
		return err
	}
	svc.events.Record(ctx, records.Event{Kind: "volume.snapshot-format", Volume: record.Name,
		Text: fmt.Sprintf("new snapshots of volume %s have the format %s", record.Name, format)})
	return svc.reconciler.UpdateVolume(ctx, v, record)
}
