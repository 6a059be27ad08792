package retention

import (
	"slices"
	"testing"
	"time"
)

func mustParse(t *testing.T, text string) Policy {
	t.Helper()
	p, err := Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// survivors makes a copy on each of the days, prunes after each, and returns the days that are left.
func survivors(p Policy, days []int) (left []int) {
	for _, day := range days {
		left = append(left, day)
		var made []time.Time
		for _, d := range left {
			made = append(made, time.Date(2027, 1, d, 2, 0, 0, 0, time.UTC))
		}
		var kept []int
		for i, keep := range p.Keep(made, time.UTC) {
			if keep {
				kept = append(kept, left[i])
			}
		}
		left = kept
	}
	return left
}

func daysFrom(first, last int) (days []int) {
	for d := first; d <= last; d++ {
		days = append(days, d)
	}
	return days
}

func TestAges(t *testing.T) {
	for _, c := range []struct {
		keep       string
		days, want []int
	}{
		{"2 weeks", daysFrom(1, 40), daysFrom(26, 40)},
		{"within 30d", daysFrom(1, 40), daysFrom(10, 40)},
		{"48 hours", daysFrom(1, 3), daysFrom(1, 3)},
		{"1 month", daysFrom(1, 40), daysFrom(9, 40)},
		{"10000 years", daysFrom(1, 9), daysFrom(1, 9)},
		{"within 2d, 2 monthly", daysFrom(1, 40), []int{31, 38, 39, 40}},
		{"within 1d", []int{1, 31, 61, 91}, []int{61, 91}},
		{"within 3d", []int{1, 2, 3, 4, 3000}, []int{2, 3, 4, 3000}},    // an outage, or a wrong clock
		{"within 3d", []int{1, 2, 3000, 3}, []int{1, 2, 3000, 3}},       // which is corrected
		{"within 3d", []int{1, 3000, 2, 3, 4, 5, 6}, []int{3, 4, 5, 6}}, // and leaves nothing behind
		{"within 3d", []int{1, 4, 1, 4}, []int{1, 4, 1, 4}},             // the nodes' clocks differ
	} {
		got := survivors(mustParse(t, c.keep), c.days)
		if !slices.Equal(got, c.want) {
			t.Errorf("%s of %v: %v, want %v", c.keep, c.days, got, c.want)
		}
	}
}

// Release 5f3984c reads these words as counts, and scripts rely on that.
func TestAgeKeepsWhatItsCountKeeps(t *testing.T) {
	days := []int{1, 400, 800, 1200, 1600, 2000, 2400}
	for text, count := range map[string]Policy{
		"5 hours": {Hourly: 5}, "days=5": {Daily: 5}, "5 week": {Weekly: 5}, "keep-months 5": {Monthly: 5},
		"5 years": {Yearly: 5}, "5 daily, 2 days": {Daily: 5}, "2 days, 5 daily": {Daily: 5},
	} {
		got := survivors(mustParse(t, text), days)
		for _, day := range survivors(count, days) {
			if !slices.Contains(got, day) {
				t.Errorf("%s loses day %d", text, day)
			}
		}
	}
}

func TestDescribe(t *testing.T) {
	for text, want := range map[string]string{
		"all":              "every copy",
		"1":                "the newest copy",
		"within 30d":       "every copy of the last 30 days",
		"1 week":           "every copy of the last week, and one copy of the last week that has a copy",
		"3 last, 2 weekly": "the newest 3 copies, and one copy for each of the last 2 weeks that have a copy",
	} {
		if got := mustParse(t, text).Describe(); got != want {
			t.Errorf("%s: %s", text, got)
		}
	}
}

func TestParseAsCounts(t *testing.T) {
	for text, want := range map[string]Policy{
		"24 hours, 7 days, 12 months":    {Hourly: 24, Daily: 7, Monthly: 12},
		"keep-week=2":                    {Weekly: 2},
		mustParse(t, "2 weeks").String(): {Weekly: 2, WithinHours: 14 * 24},
	} {
		if got, err := ParseAsCounts(text); err != nil || got != want {
			t.Errorf("%s: %v, %v", text, got, err)
		}
	}
}
