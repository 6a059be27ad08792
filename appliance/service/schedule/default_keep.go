package schedule

import (
	"fmt"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/service/backup/retention"
)

// shortestInterval returns the least time between two runs, without regard to daylight saving.
func (c *calendar) shortestInterval() time.Duration {
	const samples = 64 // more than the runs of an hour, or the days of a month
	shortest := 366 * day
	at := c.wall.Next(time.Unix(0, 0).UTC())
	for range samples {
		next := c.wall.Next(at)
		if next.IsZero() {
			break
		}
		shortest = min(shortest, next.Sub(at))
		at = next
	}
	return shortest
}

// defaultKeep returns a retention that keeps a history of consecutive runs, and a coarser one of at least four weeks.
// It returns "" if s makes no copies or has invalid times.
func defaultKeep(s *records.Schedule) string {
	c, err := parseCalendar(s.When, s.Zone)
	if err != nil || !makesCopies(s.Task) {
		return ""
	}
	switch interval := c.shortestInterval(); {
	case interval < time.Hour:
		return "12 last, 24 hourly, 7 daily, 4 weekly"
	case interval < day:
		return "24 hourly, 7 daily, 4 weekly"
	case interval < 7*day:
		return "7 daily, 4 weekly"
	case interval < 28*day:
		return "8 weekly"
	}
	return "12 monthly"
}

// coarseKeepWarnings says if a run's copy can expire at the very next run, although the retention counts periods.
func coarseKeepWarnings(s *records.Schedule) []string {
	c, err := calendarOf(s)
	if err != nil {
		return nil
	}
	policy, _ := retention.Parse(s.Keep)                             // checkSpec has accepted it
	first := time.Date(2021, time.February, 1, 0, 0, 0, 0, time.UTC) // begins a week, and the shortest month
	if policy.Last > 0 || policy.Keep([]time.Time{first, first.Add(c.shortestInterval())}, time.UTC)[0] {
		return nil
	}
	return []string{fmt.Sprintf("with the retention %q, a run can expire the copy of the run before it; the default "+
		"for these times is %q", s.Keep, defaultKeep(s))}
}
