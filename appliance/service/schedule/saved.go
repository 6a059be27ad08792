package schedule

import (
	"context"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
)

// BackupAges serves GET /v1/backup-ages.
func (svc *Service) BackupAges(ctx context.Context) ([]api.BackupAge, error) {
	out := []api.BackupAge{}
	schedules, err := svc.deps.Store.List(ctx)
	schedules = slices.DeleteFunc(schedules, func(s records.Schedule) bool { return s.Task != api.TaskBackup })
	if err != nil || len(schedules) == 0 {
		return out, operation.APIError(err)
	}
	ages, err := svc.deps.Store.BackupAges(ctx)
	if err != nil {
		return nil, operation.APIError(err)
	}
	images, err := svc.deps.Images.Images(ctx, "")
	onVolume := byVolume(images)
	for i := range schedules {
		s, volume := &schedules[i], svc.deps.Volumes.NameOf(schedules[i].VolumeID)
		paths, _ := selectImages(onVolume[volume], s.Paths, s.FormerPaths...)
		table, isOverdue := ageTableOf(s, new(ages[s.ID])), overdueTest(s, svc.clock.now())
		for _, path := range paths {
			age := table.of(path)
			one := api.BackupAge{Image: volume + "/" + path, Schedule: s.Name, Overdue: isOverdue(age)}
			if age.saved {
				one.Saved = time.Unix(age.since, 0).UTC()
			}
			out = append(out, one)
		}
	}
	return out, err
}

func byVolume(images []api.Image) map[string][]api.Image {
	onVolume := map[string][]api.Image{}
	for _, image := range images {
		onVolume[image.Volume] = append(onVolume[image.Volume], image)
	}
	return onVolume
}

// overdueTest returns a function that reports whether a copy is too old for the schedule.
func overdueTest(s *records.Schedule, now time.Time) func(imageAge) bool {
	c, err := calendarOf(s)
	deadlines := map[int64]time.Time{}
	return func(age imageAge) bool {
		if _, known := deadlines[age.since]; !known && err == nil {
			deadlines[age.since] = c.overdueAt(time.Unix(age.since, 0))
		}
		return err == nil && now.After(deadlines[age.since])
	}
}
