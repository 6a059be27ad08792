package volumeops

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/volumesetting"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
)

// VolumeSettings returns the fields of the console's form.
func (svc *Service) VolumeSettings(_ context.Context, name string) ([]api.VolumeSetting, error) {
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil {
		return nil, err
	}
	record := v.Record()
	return volumesetting.Form(record.Settings()), nil
}

// ChangeVolume changes all the given settings, or none.
func (svc *Service) ChangeVolume(ctx context.Context, name string, r api.ChangeVolume) (api.Volume, error) {
	v, err := svc.changeSettings(ctx, name, r)
	if err != nil {
		return api.Volume{}, operation.APIError(err)
	}
	return svc.describe(ctx, v), nil
}

func (svc *Service) changeSettings(ctx context.Context, name string, r api.ChangeVolume) (*volumes.Volume, error) {
	if len(volumesetting.Given(&r)) == 0 {
		return nil, api.Errorf(api.Invalid, "no setting is given")
	}
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil {
		return nil, err
	}
	record, err := svc.deps.DB.Volume(ctx, v.ID)
	if err != nil {
		return nil, err
	}
	require := func(feature string) error { return svc.deps.Peers.Require(ctx, feature) }
	if err := volumesetting.Check(record.Settings(), &r, require); err != nil {
		return nil, err
	}
	if err := svc.checkFencingSetting(ctx, v, &record, &r); err != nil {
		return nil, err
	}
	if len(volumesetting.Given(&r)) == 0 { // nothing changes, so this works with a full database too
		return v, svc.deps.Reconciler.UpdateVolume(ctx, v, record)
	}
	record, err = svc.deps.DB.UpdateVolume(ctx, v.ID, func(record *records.Volume) error {
		volumesetting.Store(record.Settings(), &r)
		return nil
	})
	if err != nil {
		return nil, err
	}
	for _, s := range volumesetting.Given(&r) {
		svc.deps.Events.Record(ctx, records.Event{Kind: s.EventKind, Volume: record.Name,
			Text: s.Event(record.Settings())})
	}
	if r.AutoGrow != nil && !*r.AutoGrow {
		defer svc.deps.Alerts.Resolve(ctx, growAlertKey(v.ID))
	}
	return v, svc.deps.Reconciler.UpdateVolume(ctx, v, record)
}

// The remaining methods serve the released routes that change one setting each. A new setting needs no such route.

// SetAutoGrow turns automatic growth on or off.
func (svc *Service) SetAutoGrow(ctx context.Context, name string, r api.SetAutoGrow) error {
	_, err := svc.changeSettings(ctx, name, api.ChangeVolume{AutoGrow: &r.On})
	return operation.APIError(err)
}

// SetAllocationUnit changes the allocation unit.
func (svc *Service) SetAllocationUnit(ctx context.Context, name string, r api.SetAllocationUnit) (api.Volume, error) {
	return svc.ChangeVolume(ctx, name, api.ChangeVolume{AllocationUnit: &r.Bytes})
}

// SetSnapshotFormat changes the format of new snapshots.
func (svc *Service) SetSnapshotFormat(ctx context.Context, name string, r api.SetSnapshotFormat) (api.Volume, error) {
	return svc.ChangeVolume(ctx, name, api.ChangeVolume{SnapshotFormat: &r.Format})
}

// SetAutoDefragment changes background defragmentation.
func (svc *Service) SetAutoDefragment(ctx context.Context, name string, r api.AutoDefragment) (api.Volume, error) {
	return svc.ChangeVolume(ctx, name, api.ChangeVolume{AutoDefragment: &r})
}

// SetFencing allows or forbids fencing by lease.
func (svc *Service) SetFencing(ctx context.Context, name string, r api.SetFencing) (api.Volume, error) {
	return svc.ChangeVolume(ctx, name, api.ChangeVolume{AllowUnfenced: &r.AllowUnfenced})
}
