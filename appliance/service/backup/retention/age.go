package retention

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"lunar/internal/values"
)

// ageUnit is a unit in which an age is given.
type ageUnit struct {
	name, short string
	hours       int
	rule        string // that counts such periods
}

// ageUnits begins with the longest. Months and years have their greatest length, so none is cut short.
var ageUnits = []ageUnit{
	{"year", "y", 366 * 24, "yearly"},
	{"month", "mo", 31 * 24, "monthly"},
	{"week", "w", 7 * 24, "weekly"},
	{"day", "d", 24, "daily"},
	{"hour", "h", 1, "hourly"},
}

func (u ageUnit) isNamed(word string) bool { return word == u.name || word == u.name+"s" }

var (
	// shortAge matches an age in one word, such as 30d, 1.5d or 1d12h.
	shortAge = regexp.MustCompile(`^\d[\d.]*[a-z][\da-z.]*$`)
	// calendarAge matches the ages that are not durations, because months and years have no fixed length.
	calendarAge = regexp.MustCompile(`^(\d+) ?(mo|months?|y|years?)$`)
	// minutesOrMonths matches the unit m, which means minutes in a duration and months in restic's retention.
	minutesOrMonths = regexp.MustCompile(`[1-9]0* ?m\b|[1-9]0*m\d`)
)

// readAge applies the age with which words begin, as "30d", "1d 12h" or "30 days", and returns the rest.
func (p *Policy) readAge(words []string) (rest []string, err error) {
	length := 2
	if len(words) > 0 && shortAge.MatchString(words[0]) {
		length = 1
	}
	if len(words) < length {
		return nil, fmt.Errorf("%q lacks an age such as 30d", "within")
	}
	term, err := parseAge(strings.Join(words[:length], " "))
	if err != nil {
		return nil, err
	}
	sum := Policy{WithinHours: term}
	// A shorter age would have no effect as a rule of its own, so it continues the age before it.
	for ; length < len(words); length++ {
		next, _ := parseAge(words[length]) // 0 for any other word, which begins the next rule
		if next == 0 || next >= term {
			break
		}
		term = next
		sum.WithinHours += term
	}
	p.WithinHours = max(p.WithinHours, sum.storableAge())
	return words[length:], nil
}

// storableAge returns WithinHours, rounded up if String would write a count that released nodes refuse.
func (p Policy) storableAge() int {
	if count, _ := p.age(); count <= MaxCount {
		return p.WithinHours
	}
	for _, u := range slices.Backward(ageUnits) {
		if count := (p.WithinHours + u.hours - 1) / u.hours; count <= MaxCount {
			return count * u.hours
		}
	}
	return MaxCount * ageUnits[0].hours
}

// parseAge returns the hours of a duration, or of a number of months or years.
func parseAge(text string) (hours int, err error) {
	if m := calendarAge.FindStringSubmatch(text); m != nil {
		count, err := parseCount(m[1])
		i := slices.IndexFunc(ageUnits, func(u ageUnit) bool { return u.short == m[2] || u.isNamed(m[2]) })
		return count * ageUnits[i].hours, err
	}
	d, err := values.ParseDuration(text)
	if err != nil || d <= 0 || d%time.Hour != 0 || minutesOrMonths.MatchString(text) {
		return 0, fmt.Errorf("%q is not an age in whole hours (h), days (d), weeks (w), months (mo) or years (y)", text)
	}
	return int(d / time.Hour), nil
}

// age returns WithinHours in the longest unit that divides it.
func (p Policy) age() (int, ageUnit) {
	u := ageUnits[slices.IndexFunc(ageUnits, func(u ageUnit) bool { return p.WithinHours%u.hours == 0 })]
	return p.WithinHours / u.hours, u
}

// keepYoung marks the copies that are within the age. Age is the sum of the gaps between a copy and
// the newest one. The longest gap does not count, since it may be an outage or a clock that jumped.
func (p Policy) keepYoung(made []time.Time, keep []bool) {
	if p.WithinHours == 0 {
		return
	}
	limit := int64(p.WithinHours) * 3600 // in seconds, since a Duration ends at 292 years
	var sum, longest int64
	for i := len(made) - 2; i >= 0; i-- {
		gap := max(0, made[i+1].Unix()-made[i].Unix())
		sum, longest = sum+gap, max(longest, gap)
		byClock := made[len(made)-1].Unix() - made[i].Unix()
		keep[i] = keep[i] || sum-longest < limit || 0 <= byClock && byClock <= limit
	}
}

// Describe says in plain words what the policy keeps, as the object of "it keeps".
func (p Policy) Describe() string {
	if p.KeepsAll() {
		return "every copy"
	}
	var parts []string
	if p.WithinHours > 0 {
		n, u := p.age()
		parts = append(parts, "every copy of the last "+counted(n, u.name, u.name+"s"))
	}
	if p.Last > 0 {
		parts = append(parts, "the newest "+counted(p.Last, "copy", "copies"))
	}
	for _, u := range slices.Backward(ageUnits) {
		switch n := *p.countOf(u.rule); {
		case n == 1:
			parts = append(parts, "one copy of the last "+u.name+" that has a copy")
		case n > 1:
			parts = append(parts, fmt.Sprintf("one copy for each of the last %d %ss that have a copy", n, u.name))
		}
	}
	return strings.Join(parts, ", and ")
}

func counted(n int, one, several string) string {
	if n == 1 {
		return one
	}
	return strconv.Itoa(n) + " " + several
}
