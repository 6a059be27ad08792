package archive

import (
	"regexp"
	"strings"
	"time"

	"lunar/internal/values"
)

// partialDate matches the start of a date and time that may end anywhere, such as 2026-01 or 2026-01-31T22:3.
var partialDate = regexp.MustCompile(`^(\d{4})-(\d\d)(?:-(\d\d)(?:[ T]((?:\d\d:?)+\d?)Z?)?)?$`)

// PointMatcher returns a test for the names of the points that given selects. given is the start of a name, or a
// date or time, which is in UTC unless it has an offset.
func PointMatcher(given string) func(name string) bool {
	if period, err := values.ParseTime(given, time.UTC); err == nil {
		return func(name string) bool {
			taken, err := time.Parse(pointTimeLayout, name[:min(len(name), len(pointTimeLayout))])
			return err == nil && period.Contains(taken)
		}
	}
	if m := partialDate.FindStringSubmatch(given); m != nil {
		given = strings.TrimSuffix(m[1]+m[2]+m[3]+"-"+strings.ReplaceAll(m[4], ":", ""), "-")
	}
	return func(name string) bool { return strings.HasPrefix(name, given) }
}
