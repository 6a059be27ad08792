package schedule

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/problemkind"
)

// The run that follows a backup has until the next one is due to replace it, within these bounds.
const (
	leastGrace = time.Hour
	mostGrace  = 2 * day
	clockSlack = time.Minute // a point may seem older than its run, since it has the coordinator's time
)

// overdueAt returns when a backup of that time is too old.
func (c *calendar) overdueAt(taken time.Time) time.Time {
	due := c.next(taken.Add(clockSlack))
	return due.Add(min(max(c.next(due).Sub(due), leastGrace), mostGrace))
}

// BackupProblems names those of the images whose backups are too old, and the mapped ones that the backup
// schedules of their volume leave out. It asks only the database.
func (svc *Service) BackupProblems(ctx context.Context, images []api.Image) (problems []api.Problem, err error) {
	schedules, err := svc.deps.Store.List(ctx)
	schedules = slices.DeleteFunc(schedules, func(s records.Schedule) bool { return s.Task != api.TaskBackup })
	if err != nil || len(schedules) == 0 {
		return nil, err
	}
	ages, err := svc.deps.Store.BackupAges(ctx)
	if err != nil {
		return nil, err
	}
	onVolume := byVolume(images)
	covered := map[string]map[string]bool{} // by volume and path
	for i := range schedules {
		s, volume := &schedules[i], svc.deps.Volumes.NameOf(schedules[i].VolumeID)
		paths, _ := selectImages(onVolume[volume], s.Paths, s.FormerPaths...)
		if covered[volume] == nil {
			covered[volume] = map[string]bool{}
		}
		for _, path := range paths {
			covered[volume][path] = true
		}
		table := ageTableOf(s, new(ages[s.ID]))
		problems = append(problems, overdueProblems(s, table, volume, paths, svc.clock.now())...)
	}
	for _, volume := range slices.Sorted(maps.Keys(covered)) {
		problems = append(problems, uncoveredProblems(volume, onVolume[volume], covered[volume])...)
	}
	return problems, nil
}

// overdueProblems returns at most one problem, which names the oldest first. A pause stops no clock: it is
// easily forgotten, and raises no other alert.
func overdueProblems(s *records.Schedule, t *ageTable, volume string, paths []string, now time.Time) []api.Problem {
	c, err := calendarOf(s)
	if err != nil {
		return nil
	}
	type lateImage struct {
		path string
		imageAge
	}
	var late []lateImage
	isOverdue := overdueTest(s, now)
	for _, path := range paths {
		if age := t.of(path); isOverdue(age) {
			late = append(late, lateImage{path, age})
		}
	}
	if len(late) == 0 {
		return nil
	}
	slices.SortStableFunc(late, func(a, b lateImage) int { return cmp.Compare(a.since, b.since) })
	names := make([]string, len(late))
	for i, image := range late[:min(len(late), maxNamed)] {
		if names[i] = fmt.Sprintf("%s/%s (none)", volume, image.path); image.saved {
			names[i] = fmt.Sprintf("%s/%s (%s)", volume, image.path, c.format(time.Unix(image.since, 0)))
		}
	}
	kind, state := problemkind.BackupOld, ""
	if s.Paused {
		kind, state = problemkind.BackupOldPaused, ", which is paused"
	}
	return []api.Problem{kind.Newf(problemkind.Subject{Name: volume, ID: s.Name},
		"the newest good backup is too old for schedule %s%s: %s", s.Name, state, someOf(names))}
}

// uncoveredProblems returns at most one problem.
func uncoveredProblems(volume string, images []api.Image, covered map[string]bool) []api.Problem {
	var names []string
	for i := range images {
		if image := &images[i]; len(image.Mapped) > 0 && !image.BackupExempt && !covered[image.Path] {
			names = append(names, image.Name())
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []api.Problem{problemkind.BackupUncovered.Newf(problemkind.Subject{Name: volume},
		"mapped, but in no backup schedule: %s", someOf(names))}
}
