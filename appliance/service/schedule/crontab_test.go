package schedule

import (
	"strings"
	"testing"

	"lunar/appliance/cluster/records"
)

// firstDays returns the days of the first four runs in 2027, which begins on a Friday.
func firstDays(c *calendar) string {
	var days []string
	for at := utc("2027-01-01T00:10"); len(days) < 4; {
		at = c.next(at)
		days = append(days, at.Format("1/2"))
	}
	return strings.Join(days, " ")
}

func TestCrontab(t *testing.T) {
	for _, c := range []struct {
		when, days string
		differs    bool // from release 5f3984c
	}{
		{"0 3 1-7 * */7", "1/3 2/7 3/7 4/4", true},
		{"0 3 */2 * mon", "1/11 1/25 2/1 2/15", true},
		{"0 3 5,* * mon", "1/1 1/2 1/3 1/4", true},
		{"0 3 * * 0-7", "1/1 1/2 1/3 1/4", true},
		{"0 3 * * 1-7/2", "1/1 1/3 1/4 1/6", true},
		{"@midnight", "1/2 1/3 1/4 1/5", true},
		{"@annually", "1/1 1/1 1/1 1/1", true},
		{"0 3 2,5 * sun", "1/2 1/3 1/5 1/10", false},
		{"0 3 */10 * *", "1/1 1/11 1/21 1/31", false},
		{"0 3 ? feb 1/2", "2/1 2/3 2/5 2/8", false},
		{"0 3 * * 6-7", "1/2 1/3 1/9 1/10", false},
		{"fri-sun 03:00", "1/1 1/2 1/3 1/8", false},
	} {
		got, differs := firstDays(must(parseCalendar(c.when, "UTC"))), needsCronRules(c.when)
		if got != c.days || differs != c.differs {
			t.Errorf("%s: %s, differs: %v", c.when, got, differs)
		}
	}
	for when, want := range map[string]string{
		"0 3 L * *": `the day "l" is not`, "0 3 * * sun#1": `the weekday "sun#1" is not`, "0 3 * * 8": "0 to 7",
		"0 22-2 * * *": "ascending", "*/0 * * * *": "the minute", "0 3 4 1 */7": "does not occur for years",
	} {
		if _, err := parseCalendar(when, "UTC"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", when, err, want)
		}
	}
}

func TestStoredLineKeepsItsTimes(t *testing.T) {
	s := &records.Schedule{Name: "s", When: "0 3 1-7 * */7", Zone: "UTC"}
	if got := firstDays(must(calendarOf(s))); got != "1/1 1/2 1/3 1/4" || len(calendarWarnings(s)) != 1 {
		t.Errorf("%s, %q", got, calendarWarnings(s))
	}
	s.CronRules = true
	if got := firstDays(must(calendarOf(s))); got != "1/3 2/7 3/7 4/4" || len(calendarWarnings(s)) != 0 {
		t.Errorf("%s, %q", got, calendarWarnings(s))
	}
}

// A line that is stored without CronRules has the times that it was accepted with.
func FuzzCrontab(f *testing.F) {
	for _, when := range []string{"0 3 1-7 * */7", "5/7 1-3 1,15 jan 5-7", "sat-sun 22:00", "@midnight", "0 0 , * *"} {
		f.Add(when, uint32(0))
	}
	f.Fuzz(func(t *testing.T, when string, seconds uint32) {
		want, err := parseCalendar(when, "UTC")
		if err != nil {
			return
		}
		got := must(calendarOf(&records.Schedule{When: when, Zone: "UTC", CronRules: needsCronRules(when)}))
		at := utc("2026-01-01T00:00").AddDate(0, 0, int(seconds%10000))
		if !got.next(at).Equal(want.next(at)) || want.next(at).After(at.AddDate(7, 0, 0)) {
			t.Fatalf("%q after %v: %v, want %v", when, at, got.next(at), want.next(at))
		}
	})
}
