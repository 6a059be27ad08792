package schedule

import (
	"cmp"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/problemkind"
)

// lateAfter is the delay from which a run counts as missed, although it is made up for.
const lateAfter = 15 * time.Minute

// alertKey returns the key that all problems of a schedule share.
func alertKey(name string) string {
	return problemkind.ScheduleFailed.Key(problemkind.Subject{Name: name})
}

// problemOf returns the alert of a schedule, or the zero value. An alert lasts until a run is on
// time and succeeds, so a schedule in lasting trouble does not alternate.
func problemOf(s *records.Schedule, volume string, c *calendar, now time.Time) api.Problem {
	p := troubleOf(s, c, now)
	if p.Text != "" && volume != "" {
		p.Text = "volume " + volume + ": " + p.Text
	}
	return p
}

func troubleOf(s *records.Schedule, c *calendar, now time.Time) api.Problem {
	subject, current, last := problemkind.Subject{Name: s.Name}, &s.Current, &s.Last
	missed := cmp.Or(missedText(current, c), missedText(last, c))
	switch {
	case s.Paused:
		return api.Problem{}
	case current.Running && overruns(s, c, now):
		return problemkind.ScheduleOverrun.Newf(subject,
			"it cannot keep up: the run of %s has not ended on node %s, and the next is due",
			c.format(current.Started), current.Node)
	case last.Result == api.RunFailed:
		return problemkind.ScheduleFailed.Newf(subject,
			"the %s of %s failed on node %s: %s", runName(s), c.format(last.Started), cmp.Or(last.Node, s.Owner.Node),
			last.Text)
	case current.Postponed > 0 && now.Sub(current.Due) > lateAfter:
		return problemkind.ScheduleFailed.Newf(subject,
			"the run of %s was missed and is being retried on node %s: %s",
			c.format(current.Due), current.Node, current.Text)
	case last.Result == api.RunWarning:
		return problemkind.ScheduleFailed.Newf(subject,
			"the %s of %s on node %s: %s", runName(s), c.format(last.Started), last.Node, last.Text)
	case last.Overran:
		return problemkind.ScheduleSlow.Newf(subject,
			"it cannot keep up: the run of %s took %v on node %s",
			c.format(last.Started), last.Ended.Sub(last.Started), last.Node)
	case missed != "":
		return problemkind.ScheduleMissed.Newf(subject, "%s", missed)
	}
	return api.Problem{}
}

// missedText says which runs the given one makes up for, or returns "".
func missedText(run *records.ScheduleRun, c *calendar) string {
	var what string
	switch {
	case run.Missed >= maxMissed:
		what = fmt.Sprintf("%d or more runs since %s were", maxMissed, c.format(run.Due))
	case run.Missed > 1:
		what = fmt.Sprintf("%d runs since %s were", run.Missed, c.format(run.Due))
	case run.Missed == 1 || run.Started.Sub(run.Due) > lateAfter:
		what = fmt.Sprintf("the run of %s was", c.format(run.Due))
	default:
		return ""
	}
	return fmt.Sprintf("%s missed; the run of %s catches up", what, c.format(run.Started))
}

// problem is problemOf, unless the schedule waits for its volume.
func (svc *Service) problem(s *records.Schedule, c *calendar) api.Problem {
	subject, volume := problemkind.Subject{Name: s.Name}, svc.deps.Volumes.NameOf(s.VolumeID)
	switch {
	case s.Paused && s.AwaitsRestore:
		return problemkind.ScheduleAwaitsRestore.Newf(subject,
			"volume %s: its disk was replaced, and it is not backed up until its images are restored", volume)
	case !s.Paused && svc.deps.Volumes.Ejected(s.VolumeID):
		return problemkind.ScheduleNoVolume.Newf(subject,
			"volume %s is not in the cluster: no %s runs until it is added again", volume, s.Task)
	}
	p := problemOf(s, volume, c, svc.clock.now())
	if p.Text == "" && !s.Paused && exposesKeys(s) {
		return problemkind.ScheduleUnencrypted.Newf(subject, "it saves the cluster's keys to %s in clear text", s.To)
	}
	return p
}
