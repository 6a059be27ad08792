package schedule

import (
	"strings"
	"testing"
	"time"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func utc(text string) time.Time { return must(time.Parse("2006-01-02T15:04", text)) }

func TestCalendar(t *testing.T) {
	for _, c := range []struct{ when, zone, times string }{ // each time, in UTC, follows the one before
		{"Every 15 min", "UTC", "2026-01-01T00:44 2026-01-01T00:45 2026-01-01T01:00"},
		{"every 6h", "UTC", "2026-01-01T17:00 2026-01-01T18:00 2026-01-02T00:00"},
		{"every hour", "Asia/Kolkata", "2026-01-01T00:00 2026-01-01T00:30 2026-01-01T01:30"},
		{"Saturday, Wednesday at 6:05", "UTC", "2026-01-01T00:00 2026-01-03T06:05 2026-01-07T06:05"},
		{"sat-sun 22:00", "UTC", "2026-01-01T00:00 2026-01-03T22:00 2026-01-04T22:00 2026-01-10T22:00"},
		{"@monthly", "UTC", "2026-01-01T00:00 2026-02-01T00:00"},
		{"7 7 * * 7", "UTC", "2026-01-01T00:00 2026-01-04T07:07"},
		{"0 0 29 2 *", "UTC", "2026-01-01T00:00 2028-02-29T00:00"},
		{"02:30", "Europe/Berlin", "2026-03-28T01:30 2026-03-29T01:30 2026-03-30T00:30"},
		{"daily 02:30", "Europe/Berlin", "2026-10-24T00:30 2026-10-25T00:30 2026-10-26T01:30"},
		{"hourly", "Europe/Berlin", "2026-03-29T00:00 2026-03-29T01:00 2026-03-29T02:00"},
		{"every 30m", "Europe/Berlin", "2026-10-25T00:00 2026-10-25T00:30 2026-10-25T01:00 2026-10-25T01:30 2026-10-25T02:00"},
		{"daily", "America/Santiago", "2024-09-07T04:00 2024-09-08T04:00 2024-09-09T03:00"}, // no midnight
	} {
		calendar, times := must(parseCalendar(c.when, c.zone)), strings.Fields(c.times)
		for i, want := range times[1:] {
			if got := calendar.next(utc(times[i])); !got.Equal(utc(want)) {
				t.Errorf("%s in %s after %s: %v, want %s", c.when, c.zone, times[i], got, want)
			}
		}
	}
	for _, when := range []string{"", ",", "often", "every 7m", "every 0h", "every 5h", "24:00", "0 0 30 2 *", "* * * *", "TZ=UTC", "@every 1s", "0 , * * *"} {
		if _, err := parseCalendar(when, "UTC"); err == nil {
			t.Errorf("%q is accepted", when)
		}
	}
}

func FuzzCalendar(f *testing.F) {
	for _, when := range []string{"hourly", "every 5m", "mon-fri 22:00", "*/7 1-3 1,15 jan 5-7"} {
		f.Add(when, uint32(utc("2026-10-25T00:59").Unix()))
	}
	f.Fuzz(func(t *testing.T, when string, seconds uint32) {
		c, err := parseCalendar(when, "Europe/Berlin")
		if err != nil {
			return
		}
		from := time.Unix(int64(seconds/2), 0)
		if next := c.next(from); !next.After(from) || !c.next(next.Add(-time.Second)).Equal(next) {
			t.Fatalf("%q after %v: %v", when, from, next)
		}
	})
}
