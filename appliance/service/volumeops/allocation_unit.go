package volumeops

import (
	"context"
	"fmt"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/datapath/protocol"
)

// SetAllocationUnit serves PUT /v1/volumes/{volume}/allocation-unit.
func (svc *Service) SetAllocationUnit(ctx context.Context, name string, r api.SetAllocationUnit) (api.Volume, error) {
	v, err := svc.volumes.ByName(name)
	if err != nil {
		return api.Volume{}, err
	}
	if !protocol.IsAllocationUnit(r.Bytes) {
		return api.Volume{}, api.Errorf(api.Invalid, "%d bytes is not a valid allocation unit", r.Bytes).
			WithHint("use a power of two from %s to %s",
				api.FormatSize(protocol.MinAllocationUnit), api.FormatSize(protocol.MaxAllocationUnit))
	}
	stored := r.Bytes
	if stored == protocol.DefaultAllocationUnit {
		stored = 0
	}
	end, err := svc.changes.Acquire(ctx)
	if err != nil {
		return api.Volume{}, err
	}
	defer end()
	record, err := svc.db.UpdateVolume(ctx, v.ID, func(record *records.Volume) error {
		record.AllocationUnit = stored
		return nil
	})
	if err != nil {
		return api.Volume{}, operation.APIError(err)
	}
	svc.events.Record(ctx, records.Event{Kind: "volume.allocation-unit", Volume: name,
		Text: fmt.Sprintf("volume %s has an allocation unit of %s", name, api.FormatSize(r.Bytes))})
	err = svc.reconciler.UpdateVolume(ctx, v, record)
	return svc.describe(ctx, v), operation.APIError(err)
}
