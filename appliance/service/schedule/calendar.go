package schedule

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // a node without zone files must read every schedule

	"github.com/robfig/cron/v3"

	"lunar/appliance/cluster/records"
)

const (
	maxWhen = 200 // bytes
	day     = 24 * time.Hour
)

// calendar is the set of times at which a schedule is due.
//
// When daylight saving changes, a time of day is still due once: a skipped 02:30 at 03:30, and a
// repeated one the first time. A calendar that names every hour is due in both repeated hours.
type calendar struct {
	wall      cron.Schedule // of wall-clock times, which are written as UTC
	everyHour bool
	zone      *time.Location
}

// parseCalendar reads a phrase or the five fields of cron, and the name of a time zone.
func parseCalendar(when, zone string) (*calendar, error) {
	return newCalendar(when, zone, parseCrontab)
}

// calendarOf returns the calendar of a stored schedule, by the rules under which it was stored.
func calendarOf(s *records.Schedule) (*calendar, error) {
	if s.CronRules {
		return parseCalendar(s.When, s.Zone)
	}
	return newCalendar(s.When, s.Zone, parseByLibrary)
}

// calendarWarnings says if s runs at other times than its line has in cron.
func calendarWarnings(s *records.Schedule) []string {
	if s.CronRules || !needsCronRules(s.When) {
		return nil
	}
	return []string{fmt.Sprintf("it still runs on the days that an earlier release derived from its times, which "+
		"differ from cron's; to follow cron: lunarctl schedule set %s --when '%s'", s.Name, s.When)}
}

func newCalendar(when, zone string, parse func(string) (*cron.SpecSchedule, error)) (*calendar, error) {
	if len(when) > maxWhen || len(zone) > maxWhen {
		return nil, fmt.Errorf("times and time zone can have at most %d characters", maxWhen)
	}
	location, err := time.LoadLocation(zone)
	if err != nil || zone == "Local" {
		return nil, fmt.Errorf("%q is not a time zone such as UTC or Europe/Berlin", zone)
	}
	wall, err := parse(when)
	if err != nil {
		return nil, fmt.Errorf(`times %q: %w; write them like "hourly", "every 15m", "daily 02:30", "mon-fri 22:00" or "30 2 * * *"`, when, err)
	}
	const allHours = 1<<24 - 1
	return &calendar{wall: wall, everyHour: wall.Hour&allHours == allHours, zone: location}, nil
}

var (
	intervalPhrase = regexp.MustCompile(`^every (\d{0,4}) ?(m|mins?|minutes?|h|hours?)$`)
	dayPhrase      = regexp.MustCompile(`^(?:every )?([a-z,-]*?)(?: at)? ?(?:(\d\d?):(\d\d))?$`)
	cronFields     = regexp.MustCompile(`^[\d*]\S*( \S+){4}$`)
	longWeekday    = regexp.MustCompile(`(sun|mon|tue|wed|thu|fri|sat)(?:s|nes|rs|ur)?days?`)
	rangeToSunday  = regexp.MustCompile(`\b([1-6]|mon|tue|wed|thu|fri|sat)-(?:7|sun)(,|$)`)
	seventhDay     = regexp.MustCompile(`(^|,)7(,|$)`)

	// dayWords holds the last three fields of cron.
	dayWords = map[string]string{
		"": "* * *", "daily": "* * *", "day": "* * *", "weekly": "* * sun", "week": "* * sun",
		"monthly": "1 * *", "month": "1 * *", "yearly": "1 1 *",
	}
)

func normalize(when string) string {
	when = strings.ReplaceAll(strings.Join(strings.Fields(strings.ToLower(when)), " "), ", ", ",")
	return longWeekday.ReplaceAllString(strings.TrimPrefix(when, "@"), "$1")
}

// parseByLibrary reads times as release 5f3984c does. It differs from cron above all in a day field
// such as */2, with which it runs on the days of either field.
func parseByLibrary(when string) (*cron.SpecSchedule, error) {
	line, err := cronLine(normalize(when))
	if err != nil {
		return nil, err
	}
	// The library knows Sunday only as day 0.
	last := strings.LastIndexByte(line, ' ') + 1
	weekdays := seventhDay.ReplaceAllString(rangeToSunday.ReplaceAllString(line[last:], "${1}-6,0${2}"), "${1}0${2}")
	wall, err := cron.ParseStandard(line[:last] + weekdays)
	if err == nil && wall.Next(time.Unix(0, 0).UTC()).IsZero() {
		err = errors.New("there is no such day")
	}
	spec, _ := wall.(*cron.SpecSchedule) // five fields give no other type
	return spec, err
}

// cronLine translates a phrase to the five fields of cron.
func cronLine(when string) (string, error) {
	interval, days := intervalPhrase.FindStringSubmatch(when), dayPhrase.FindStringSubmatch(when)
	switch {
	case when == "hourly":
		return "0 * * * *", nil
	case interval != nil:
		minutes, _ := strconv.Atoi(cmp.Or(interval[1], "1")) // at most four digits
		if interval[2][0] == 'h' {
			minutes *= 60
		}
		return intervalLine(minutes)
	case days != nil && when != "":
		line := cmp.Or(days[3], "0") + " " + cmp.Or(days[2], "0") + " "
		if fields, ok := dayWords[days[1]]; ok {
			return line + fields, nil
		}
		if _, err := cron.ParseStandard("0 0 * * " + strings.ReplaceAll(days[1], "-", ",")); err == nil {
			return line + "* * " + days[1], nil
		}
	case cronFields.MatchString(when):
		return when, nil
	}
	return "", errors.New("not understood")
}

func intervalLine(minutes int) (string, error) {
	switch {
	case minutes == 0:
	case 60%minutes == 0:
		return fmt.Sprintf("*/%d * * * *", minutes), nil
	case minutes%60 == 0 && 24*60%minutes == 0:
		return fmt.Sprintf("0 */%d * * *", minutes/60), nil
	}
	return "", errors.New("minutes must divide evenly into 60, and hours into 24")
}

// next returns the first time after t. It returns a distant one if there is none for five years.
func (c *calendar) next(t time.Time) time.Time {
	t = t.UTC()
	best := t.AddDate(100, 0, 0)
	consider := func(at time.Time) {
		if at.After(t) && at.Before(best) {
			best = at
		}
	}
	for wall := c.wall.Next(t.Add(min(c.offset(t.Add(-day)), c.offset(t.Add(day))))); !wall.IsZero(); wall = c.wall.Next(wall) {
		before, after := c.offset(wall.Add(-day)), c.offset(wall.Add(day))
		first, second := wall.Add(-before), wall.Add(-after)
		if first.After(best) && second.After(best) {
			break
		}
		firstExists, secondExists := c.offset(first) == before, c.offset(second) == after
		if firstExists || !secondExists {
			consider(first)
		}
		if secondExists && (!firstExists || c.everyHour) {
			consider(second)
		}
	}
	return best
}

func (c *calendar) offset(t time.Time) time.Duration {
	_, seconds := t.In(c.zone).Zone()
	return time.Duration(seconds) * time.Second
}

// count returns how many times lie after from and not after to, but at most limit.
func (c *calendar) count(from, to time.Time, limit int) (n int) {
	for at := c.next(from); !at.After(to) && n < limit; at = c.next(at) {
		n++
	}
	return n
}

// format returns t as the schedule's users read it.
func (c *calendar) format(t time.Time) string { return t.In(c.zone).Format("2006-01-02 15:04 MST") }
