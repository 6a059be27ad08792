package schedule

import (
	"context"
	"errors"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
)

// HasNode reports whether a schedule or a hook can name that node. The empty name means any.
func (svc *Service) HasNode(name string) bool { return svc.checkNode(name) == nil }

// Adopt stores a schedule that was made in another cluster, with the checks of CreateSchedule. Its times and
// its retention keep their stored form, and so their meaning. If its volume has a schedule with the same name,
// task and destination, that schedule stays.
func (svc *Service) Adopt(ctx context.Context, s records.Schedule, force bool) error {
	old, err := svc.deps.Store.Get(ctx, s.Name)
	if err == nil && old.VolumeID == s.VolumeID && old.Task == s.Task && old.To == s.To {
		return nil
	}
	s.Cursor = svc.clock.now()
	out := svc.describe(&s)
	err = svc.checkSpec(&s)
	if err == nil {
		former := newestFormerPaths(s.FormerPaths)
		err = svc.setSources(ctx, &s, out.Sources)
		s.FormerPaths = former // an image that has taken such a name stays protected
	}
	if err == nil {
		err = svc.checkNode(s.Node)
	}
	if err == nil {
		err = checkFormats(&s)
	}
	if err == nil {
		_, err = svc.tryDestination(ctx, &s, force)
	}
	if err == nil {
		err = svc.deps.Store.Add(ctx, s)
	}
	if errors.Is(err, store.ErrExists) {
		return api.Errorf(api.Exists, "a different schedule %s already exists", s.Name)
	}
	if err == nil {
		svc.recordChange(ctx, "schedule.create", "approved", &out)
	}
	return operation.APIError(err)
}
