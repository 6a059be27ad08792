package retention

import "time"

// KeepWithExtra is Keep for a series with extra copies, such as those of manual runs. An extra copy takes no regular
// copy's place. It stays as long as the next regular copy, and while there is none. It also stays while the policy
// keeps it among all copies, since it may be the only copy of its period.
func (p Policy) KeepWithExtra(made []time.Time, extra []bool, zone *time.Location) []bool {
	var regular []time.Time
	for i, t := range made {
		if !extra[i] {
			regular = append(regular, t)
		}
	}
	keep, keepRegular := p.Keep(made, zone), p.Keep(regular, zone)
	next := 0 // in regular
	for i := range made {
		keep[i] = keep[i] || next == len(regular) || keepRegular[next]
		if !extra[i] {
			next++
		}
	}
	return keep
}

// LongestPeriod returns the age or the longest period that a rule counts, or 0 if the policy only counts copies.
func (p Policy) LongestPeriod() time.Duration {
	const maxHours = 200 * 366 * 24 // a Duration ends at 292 years
	hours := min(p.WithinHours, maxHours)
	for _, u := range ageUnits {
		if *p.countOf(u.rule) > 0 {
			hours = max(hours, u.hours)
		}
	}
	return time.Duration(hours) * time.Hour
}
