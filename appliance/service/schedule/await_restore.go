package schedule

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// AwaitRestore pauses the backup schedules of a volume that gets another disk, and returns their names.
// Copies of an empty, half restored or older disk would make the good ones expire.
func (svc *Service) AwaitRestore(ctx context.Context, volumeID string) (paused []string, err error) {
	all, err := svc.deps.Store.List(ctx)
	if err != nil {
		return nil, err
	}
	for i := range all {
		if s := &all[i]; s.VolumeID != volumeID || s.Task != api.TaskBackup || s.Paused && !s.AwaitsRestore {
			continue
		}
		_, err := svc.deps.Store.Update(ctx, all[i].Name, func(s *records.Schedule) error {
			setPaused(s, true, svc.clock.now())
			s.AwaitsRestore = true
			return nil
		})
		if err != nil {
			return paused, err
		}
		paused = append(paused, all[i].Name)
	}
	return paused, nil
}
