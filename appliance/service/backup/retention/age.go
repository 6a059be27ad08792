package retention

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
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

// shortAge matches an age in one word, such as 30d.
var shortAge = regexp.MustCompile(`^(\d+)([a-z]+)$`)

// readAge applies the age with which words begin, as "30d" or "30 days", and returns the rest.
func (p *Policy) readAge(words []string) (rest []string, err error) {
	var number, name string
	switch m := shortAge.FindStringSubmatch(strings.Join(words[:min(1, len(words))], "")); {
	case m != nil:
		number, name, rest = m[1], m[2], words[1:]
	case len(words) >= 2:
		number, name, rest = words[0], words[1], words[2:]
	default:
		return nil, fmt.Errorf("%q lacks an age such as 30d", "within")
	}
	count, err := parseCount(number)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(ageUnits, func(u ageUnit) bool { return u.short == name || u.isNamed(name) })
	if i < 0 {
		return nil, fmt.Errorf("%q is not a valid unit: use hours (h), days (d), weeks (w), months (mo) or years (y)",
			name)
	}
	p.WithinHours = max(p.WithinHours, count*ageUnits[i].hours)
	return rest, nil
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
