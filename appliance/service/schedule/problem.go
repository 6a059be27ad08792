package schedule

import (
	"cmp"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// lateAfter is the delay from which a run counts as missed, although it is made up for.
const lateAfter = 15 * time.Minute

func alertKey(name string) string { return "schedule/" + name }

// problemOf returns the alert of a schedule, or the zero value. An alert lasts until a run is on
// time and succeeds, so a schedule in lasting trouble does not alternate.
func problemOf(s *records.Schedule, c *calendar, now time.Time) api.Problem {
	p := api.Problem{Health: api.HealthWarning, About: "schedule " + s.Name,
		Advice: "remove the cause, then: lunarctl schedule run " + s.Name}
	lessOften := "run it less often: lunarctl schedule set " + s.Name + " --when TIMES"
	current, last := &s.Current, &s.Last
	missed := cmp.Or(missedText(current, c), missedText(last, c))
	switch {
	case s.Paused:
		return api.Problem{}
	case current.Running && overruns(s, c, now):
		p.Text = fmt.Sprintf("it cannot keep up: the run of %s has not ended on node %s, and the next is due",
			c.format(current.Started), current.Node)
		p.Advice = lessOften + "; to cancel the run: lunarctl schedule pause " + s.Name
	case last.Result == api.RunFailed:
		p.Text = fmt.Sprintf("the %s of %s failed: %s", s.Task, c.format(last.Started), last.Text)
	case current.Postponed > 0 && now.Sub(current.Due) > lateAfter:
		p.Text = fmt.Sprintf("the run of %s was missed and is being retried: %s", c.format(current.Due), current.Text)
	case last.Result == api.RunWarning:
		p.Text = fmt.Sprintf("the %s of %s: %s", s.Task, c.format(last.Started), last.Text)
	case last.Overran:
		p.Text = fmt.Sprintf("it cannot keep up: the run of %s took %v", c.format(last.Started), last.Ended.Sub(last.Started))
		p.Advice = lessOften
	case missed != "":
		p.Text = missed
		p.Advice = "look for an outage, a wrong clock or a long run: lunarctl log; to end this alert now: lunarctl schedule run " + s.Name
	default:
		return api.Problem{}
	}
	return p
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
	return fmt.Sprintf("%s missed; that of %s catches up", what, c.format(run.Started))
}
