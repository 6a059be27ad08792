package volumeops

import (
	"context"
	"fmt"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
)

// SetAutoDefragment serves PUT /v1/volumes/{volume}/auto-defragment.
func (svc *Service) SetAutoDefragment(ctx context.Context, name string, r api.AutoDefragment) (api.Volume, error) {
	v, err := svc.volumes.ByName(name)
	if err != nil {
		return api.Volume{}, err
	}
	if err := api.CheckBandwidth(r.Bandwidth); err != nil {
		return api.Volume{}, err
	}
	if !r.On && r.Bandwidth != 0 {
		return api.Volume{}, api.Errorf(api.Invalid, "a bandwidth limit cannot be set when defragmentation is off").
			WithHint("turn it on, or omit the bandwidth")
	}
	end, err := svc.changes.Acquire(ctx)
	if err != nil {
		return api.Volume{}, err
	}
	defer end()
	record, err := svc.db.UpdateVolume(ctx, v.ID, func(record *records.Volume) error {
		record.DefragmentRate = r.Bandwidth
		if !r.On {
			record.DefragmentRate = records.DefragmentOff
		}
		return nil
	})
	if err == nil {
		err = svc.reconciler.UpdateVolume(ctx, v, record)
	}
	if err != nil {
		return api.Volume{}, operation.APIError(err)
	}
	svc.events.Record(ctx, records.Event{Kind: "volume.auto-defragment", Volume: name,
		Text: fmt.Sprintf("automatic defragmentation of volume %s is %s", name, v.AutoDefragment().Text())})
	return svc.describe(ctx, v), nil
}

// defragmentStatus returns nil unless this node coordinates v.
func (svc *Service) defragmentStatus(v *volumes.Volume) *api.DefragmentStatus {
	c := svc.failover.LocalParts(v)
	if c == nil {
		return nil
	}
	s := c.Defragmenter.DefragmentStatus()
	out := &api.DefragmentStatus{Done: s.Done, Total: s.Size, Waiting: s.Waiting}
	if s.Path != "" {
		out.Image = v.Name() + "/" + s.Path
	}
	return out
}
