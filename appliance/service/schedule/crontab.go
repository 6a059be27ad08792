package schedule

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/robfig/cron/v3"
)

// bothDays, in a day field of a cron.SpecSchedule, makes both day fields apply instead of either.
const bothDays = 1 << 63

// cronField describes one of the five fields.
type cronField struct {
	name      string
	low, high int
	words     []string // for the numbers from low
}

var (
	weekdayField = cronField{"weekday", 0, 6, strings.Fields("sun mon tue wed thu fri sat")}
	lineFields   = [5]cronField{
		{"minute", 0, 59, nil}, {"hour", 0, 23, nil}, {"day", 1, 31, nil},
		{"month", 1, 12, strings.Fields("jan feb mar apr may jun jul aug sep oct nov dec")}, weekdayField,
	}
	cronNicknames = strings.NewReplacer("midnight", "daily", "annually", "yearly")
)

// parseCrontab reads a phrase, or five fields by the rules of crontab(5).
func parseCrontab(when string) (*cron.SpecSchedule, error) {
	line, err := cronLine(cronNicknames.Replace(normalize(when)))
	if err != nil {
		return nil, err
	}
	var bits [5]uint64
	fields := strings.Split(line, " ")
	for i, f := range lineFields {
		for item := range strings.SplitSeq(fields[i], ",") {
			more, err := f.parse(item)
			if err != nil {
				return nil, err
			}
			bits[i] |= more
		}
	}
	if strings.ContainsAny(fields[2][:1]+fields[4][:1], "*?") {
		bits[2] |= bothDays
	}
	spec := &cron.SpecSchedule{
		Second: 1, Minute: bits[0], Hour: bits[1], Dom: bits[2], Month: bits[3], Dow: bits[4], Location: time.UTC,
	}
	// Next looks only five years ahead. The weekdays of dates repeat after 28.
	for year := 2000; year <= 2028; year++ {
		if spec.Next(time.Date(year, 12, 31, 23, 59, 0, 0, time.UTC)).IsZero() {
			return nil, errors.New("there is no such day, or it does not occur for years")
		}
	}
	return spec, nil
}

// parse returns a bit for each value of one item in the field's list.
func (f cronField) parse(item string) (bits uint64, err error) {
	span, stepText, hasStep := strings.Cut(item, "/")
	from, to, isRange := strings.Cut(span, "-")
	first, last, step := f.number(from), f.number(to), 1
	switch {
	case span == "*" || span == "?":
		first, last = f.low, f.high
	case !isRange && hasStep:
		last = max(first, f.high)
	case !isRange:
		last = first
	case f.name == weekdayField.name && to == "sun" && first > 0:
		last = 7
	}
	if hasStep {
		step, _ = strconv.Atoi(stepText) // 0 unless it is a number
	}
	if first < 0 || last < first || step < 1 {
		return 0, fmt.Errorf("the %s %q is not *, a value from %d to %d or an ascending range, with an optional /STEP",
			f.name, item, f.low, f.highest())
	}
	for n := first; n <= last; n += min(step, 64) {
		if n > f.high { // Sunday is also 7
			bits |= 1
		} else {
			bits |= 1 << n
		}
	}
	return bits, nil
}

func (f cronField) highest() int {
	if f.name == weekdayField.name {
		return 7
	}
	return f.high
}

// number returns the value of a number or a name, or -1.
func (f cronField) number(text string) int {
	if i := slices.Index(f.words, text); i >= 0 {
		return f.low + i
	}
	if n, err := strconv.Atoi(text); err == nil && f.low <= n && n <= f.highest() {
		return n
	}
	return -1
}

// needsCronRules reports whether when is valid, but release 5f3984c refuses it or reads other times.
func needsCronRules(when string) bool {
	want, err := parseCrontab(when)
	if err != nil {
		return false
	}
	got, err := parseByLibrary(when)
	return err != nil || timesOf(got) != timesOf(want)
}

// timesOf returns a value that is equal for schedules with the same times.
func timesOf(s *cron.SpecSchedule) (times [3 + 7]uint64) {
	const everyDay = 1<<32 - 2
	times[0], times[1], times[2] = s.Minute&^bothDays, s.Hour&^bothDays, s.Month&^bothDays
	for weekday := range 7 {
		named, both := s.Dow&(1<<weekday) != 0, (s.Dom|s.Dow)&bothDays != 0
		switch {
		case named && !both:
			times[3+weekday] = everyDay
		case named || !both:
			times[3+weekday] = s.Dom & everyDay
		}
	}
	return times
}
