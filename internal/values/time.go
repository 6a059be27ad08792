package values

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"time"
)

// Period is the day, hour, minute or second that a written time names.
type Period struct {
	Start  time.Time
	Length time.Duration
	Zoned  bool // the text has named its time zone
}

var periodLayouts = map[time.Duration]string{
	Day: "2006-01-02 Z07:00", time.Hour: "2006-01-02T15Z07:00", time.Minute: "2006-01-02T15:04Z07:00",
	time.Second: time.RFC3339,
}

// String returns the period with its offset from UTC, so that it means the same on every machine.
func (p Period) String() string { return p.Start.Format(periodLayouts[p.Length]) }

// Contains reports whether t lies in the period. Fractions of a second do not count.
func (p Period) Contains(t time.Time) bool {
	since := t.Sub(p.Start.Truncate(time.Second))
	return since >= 0 && since < p.Length
}

// writtenTime matches the date, an hour alone, a time of day, and the zone.
var writtenTime = regexp.MustCompile(`^(\d{4}-\d\d?-\d\d?)` +
	`(?:[ T_](?:(\d\d)|(\d\d?:\d\d(?::\d\d(?:[.,]\d+)?)?)))?( ?(?:[A-Z]{1,5}|[+-]\d\d(?::?\d\d)?))?$`)

// ParseTime reads a date that begins with its year, with an optional time of day and zone: "2026-01-31",
// "2026-01-31 14:00 UTC" or RFC 3339. zone is the default, and defines abbreviations such as CET.
func ParseTime(text string, zone *time.Location) (Period, error) {
	invalid := fmt.Errorf(`%q is not a time such as 2026-01-31, "2026-01-31 14:00" or 2026-01-31T14:00+01:00`, text)
	m := writtenTime.FindStringSubmatch(strings.ToUpper(strings.ReplaceAll(normalizeSpaces(text), "/", "-")))
	if m == nil {
		return Period{}, invalid
	}
	clock := m[2] + m[3]
	colons := strings.Count(clock, ":")
	p := Period{Length: []time.Duration{time.Hour, time.Minute, time.Second}[colons], Zoned: m[4] != ""}
	if m[2] != "" && len(m[4]) == len("-15") && m[4][0] == '-' { // 14-15 is a time of day, as in a file name
		return Period{}, invalid
	}
	if clock == "" {
		if strings.HasPrefix(m[4], "-") { // in 2026-01-31-08:00, the end may be a time of day or an offset
			return Period{}, invalid
		}
		p.Length = Day
	}
	const layout = "2006-1-2 15:04:05"
	full := m[1] + " " + cmp.Or(clock, "00") + strings.Repeat(":00", 2-colons)
	var err error
	if p.Start, err = time.ParseInLocation(layout, full, zone); err != nil {
		return Period{}, invalid
	}
	if !p.Zoned {
		return p, nil
	}
	offset, ok := zoneOffset(strings.TrimSpace(m[4]), p.Start)
	if !ok {
		return Period{}, fmt.Errorf("%q has an unknown time zone; write UTC or an offset such as +01:00", text)
	}
	p.Start, err = time.ParseInLocation(layout, full, time.FixedZone("", offset))
	return p, err
}

// zoneOffset returns seconds east of UTC. Abbreviations are not unique, so only the abbreviations count that are in
// use at near's location within a day of near.
func zoneOffset(name string, near time.Time) (int, bool) {
	if name == "UTC" || name == "GMT" {
		return 0, true
	}
	for _, layout := range []string{"Z07:00", "Z0700", "Z07"} {
		if t, err := time.Parse(layout, name); err == nil {
			_, offset := t.Zone()
			return offset, -12*3600 <= offset && offset <= 14*3600
		}
	}
	for _, shift := range []time.Duration{0, -Day, Day} {
		if abbreviation, offset := near.Add(shift).Zone(); strings.EqualFold(abbreviation, name) {
			return offset, true
		}
	}
	return 0, false
}

// ParsePast reads a time as ParseTime does, or relative to now: "2h", "3 days ago", "yesterday 14:00", or a time of
// day alone, which means its last occurrence.
func ParsePast(text string, now time.Time) (time.Time, error) {
	plain := normalizeSpaces(text)
	if ago, err := ParseDuration(strings.TrimSuffix(plain, " ago")); err == nil && ago >= 0 {
		return now.Add(-ago), nil
	}
	today := now.Format(time.DateOnly)
	yesterday := now.AddDate(0, 0, -1).Format(time.DateOnly)
	for _, date := range []string{today, yesterday} {
		p, err := ParseTime(date+" "+plain, now.Location())
		if err == nil && p.Length <= time.Minute && !p.Start.After(now) {
			return p.Start, nil
		}
	}
	dates := strings.NewReplacer("today", today, "yesterday", yesterday, "now", now.Format(time.RFC3339Nano))
	p, err := ParseTime(dates.Replace(strings.ToLower(plain)), now.Location())
	if err != nil {
		return time.Time{}, fmt.Errorf(
			`%q is not a time; write it as 2h, 3d, today, 2026-01-31 or "2026-01-31 14:00"`, text)
	}
	return p.Start, nil
}

// FormatTime writes t in its location, in whole seconds. Only UTC has no mark, so the text means the same to a
// reader whose default is that location and to a reader whose default is UTC.
func FormatTime(t time.Time) string {
	if name, offset := t.Zone(); name == "UTC" && offset == 0 {
		return t.Format("2006-01-02T15:04:05")
	}
	return t.Format(time.RFC3339)
}
