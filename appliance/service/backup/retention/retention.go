// Package retention decides which copies of a series are kept, by rules such as "24 hourly, 7
// daily, 4 weekly". It reads no clock and does no I/O.
//
// Rules count the periods that have a copy, and an age counts back from the newest copy, so neither
// an outage nor a clock that jumps makes copies expire. The caller passes only good copies, and
// spares those that are in use.
package retention

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// Limits of a policy's text in bytes, and of each count.
const (
	maxText  = 200
	MaxCount = 10000
)

// Policy keeps the Last newest copies, the newest copy of each of the last Hourly hours that have
// one, and so on. A copy may satisfy several rules. The zero Policy keeps everything.
type Policy struct {
	Last, Hourly, Daily, Weekly, Monthly, Yearly int

	WithinHours int // every copy up to this age stays
}

// keepRule is one field of a Policy.
type keepRule struct {
	words  []string // the first is printed
	count  *int
	period func(index int, t time.Time) int64 // equal for copies of the same period
}

func (p *Policy) rules() []keepRule {
	return []keepRule{
		{[]string{"last", "latest"}, &p.Last, func(i int, _ time.Time) int64 { return int64(i) }},
		// The hour's start tells the two hours apart that have one name when daylight saving ends.
		{[]string{"hourly"}, &p.Hourly, func(_ int, t time.Time) int64 {
			return t.Unix() - int64(60*t.Minute()+t.Second())
		}},
		{[]string{"daily"}, &p.Daily, func(_ int, t time.Time) int64 {
			return int64(t.Year())*1000 + int64(t.YearDay())
		}},
		{[]string{"weekly"}, &p.Weekly, func(_ int, t time.Time) int64 {
			year, week := t.ISOWeek()
			return int64(year)*100 + int64(week)
		}},
		{[]string{"monthly"}, &p.Monthly, func(_ int, t time.Time) int64 {
			return int64(t.Year())*100 + int64(t.Month())
		}},
		{[]string{"yearly"}, &p.Yearly, func(_ int, t time.Time) int64 { return int64(t.Year()) }},
	}
}

// Parse reads "24 hourly, 7 daily", "hourly=24,daily=7" or "keep-daily=7". A number alone means the
// last so many. "all" and the empty text give the zero Policy.
//
// "within 30d", "30d" and "2 weeks" are ages. The last form also implies "2 weekly": release 5f3984c
// reads it so, and a command that is repeated must not come to keep less.
func Parse(text string) (Policy, error) {
	p, implied, err := parse(text)
	p.WithinHours = max(p.WithinHours, implied.WithinHours)
	return p, err
}

// ParseAsCounts is Parse for package migrations. It reads "2 weeks" as "2 weekly" only, as release 5f3984c did.
func ParseAsCounts(text string) (Policy, error) {
	p, _, err := parse(text)
	return p, err
}

// parse takes words such as "2 weeks" for counts, and returns in implied what they mean as ages.
func parse(text string) (p, implied Policy, err error) {
	if len(text) > maxText {
		return p, implied, fmt.Errorf("a retention policy must not exceed %d characters", maxText)
	}
	words := strings.FieldsFunc(strings.ToLower(text), func(r rune) bool { return r == ',' || r == '=' || unicode.IsSpace(r) })
	if len(words) == 0 || slices.Equal(words, []string{"all"}) {
		return p, implied, nil
	}
	if len(words) == 1 && startsWithDigit(words[0]) && !shortAge.MatchString(words[0]) {
		words = append(words, "last")
	}
	for len(words) > 0 {
		if words, err = p.readRule(words, &implied); err != nil {
			return Policy{}, Policy{}, fmt.Errorf(
				`retention %q: %w; write it like "24 hourly, 7 daily" or "within 30d"`, text, err)
		}
	}
	for _, r := range p.rules() {
		*r.count = max(*r.count, *implied.countOf(r.words[0]))
	}
	return p, implied, nil
}

func startsWithDigit(word string) bool { return '0' <= word[0] && word[0] <= '9' }

func parseCount(number string) (int, error) {
	count, err := strconv.Atoi(number)
	if err != nil || count < 1 || count > MaxCount {
		return 0, fmt.Errorf("%q is not a count from 1 to %d", number, MaxCount)
	}
	return count, nil
}

// countOf returns the field of the rule with that name, or nil.
func (p *Policy) countOf(name string) *int {
	for _, r := range p.rules() {
		if slices.Contains(r.words, name) {
			return r.count
		}
	}
	return nil
}

// readRule applies the rule with which words begin, and returns the rest. A count and its name come
// in either order. A rule such as "2 weeks" goes to implied, as a count and as an age.
func (p *Policy) readRule(words []string, implied *Policy) (rest []string, err error) {
	switch {
	case strings.TrimPrefix(words[0], "keep-") == "within":
		return p.readAge(words[1:])
	case shortAge.MatchString(words[0]):
		return p.readAge(words)
	case len(words) == 1:
		return nil, fmt.Errorf("%q lacks a count or a period", words[0])
	}
	number, name := words[0], words[1]
	if startsWithDigit(name) {
		number, name = name, number
	}
	count, err := parseCount(number)
	if err != nil {
		return nil, err
	}
	name = strings.TrimPrefix(name, "keep-")
	field := p.countOf(name)
	if i := slices.IndexFunc(ageUnits, func(u ageUnit) bool { return u.isNamed(name) }); i >= 0 {
		field = implied.countOf(ageUnits[i].rule)
		implied.WithinHours = max(implied.WithinHours, count*ageUnits[i].hours)
	}
	switch {
	case field == nil:
		return nil, fmt.Errorf("%q is not a valid period: use last, hourly, daily, weekly, monthly, yearly, or a "+
			"unit from hours to years", name)
	case *field != 0:
		return nil, fmt.Errorf("%s is given twice", name)
	}
	*field = count
	return words[2:], nil
}

// String returns the policy in a form that Parse reads.
func (p Policy) String() string {
	if p.KeepsAll() {
		return "all"
	}
	var parts []string
	if p.WithinHours > 0 {
		n, u := p.age()
		parts = append(parts, "within "+strconv.Itoa(n)+u.short)
	}
	for _, r := range p.rules() {
		if *r.count > 0 {
			parts = append(parts, strconv.Itoa(*r.count)+" "+r.words[0])
		}
	}
	return strings.Join(parts, ", ")
}

// KeepsAll reports whether the policy has no rule.
func (p Policy) KeepsAll() bool { return p == Policy{} }

// Keep reports for each copy whether it stays. The caller lists the copies in the order in which
// they were made, the oldest first: after a wrong clock that is not the order of their times. The
// last one always stays. Days begin at midnight in zone, weeks on Monday.
func (p Policy) Keep(made []time.Time, zone *time.Location) []bool {
	keep := make([]bool, len(made))
	for i := range keep {
		keep[i] = p.KeepsAll() || i == len(made)-1
	}
	p.keepYoung(made, keep)
	for _, r := range p.rules() {
		seen := map[int64]bool{}
		for i := len(made) - 1; i >= 0 && len(seen) < *r.count; i-- {
			if period := r.period(i, made[i].In(zone)); !seen[period] {
				seen[period], keep[i] = true, true
			}
		}
	}
	return keep
}
