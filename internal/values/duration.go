package values

import (
	"fmt"
	"math/big"
	"regexp"
	"strings"
	"time"
)

// The units of ParseDuration beyond the units of package time. Months and years have no fixed length.
const (
	Day  = 24 * time.Hour
	Week = 7 * Day
)

var durationTerm = regexp.MustCompile(`^(\d{1,20}(?:\.\d{0,20})?|\.\d{1,20}) ?(\pL+)(?:,? )?`)

var durationUnits = map[string]time.Duration{
	"ns": time.Nanosecond, "us": time.Microsecond, "µs": time.Microsecond, "μs": time.Microsecond,
	"ms": time.Millisecond, "msec": time.Millisecond,
	"s": time.Second, "sec": time.Second, "secs": time.Second, "second": time.Second, "seconds": time.Second,
	"m": time.Minute, "min": time.Minute, "mins": time.Minute, "minute": time.Minute, "minutes": time.Minute,
	"h": time.Hour, "hr": time.Hour, "hrs": time.Hour, "hour": time.Hour, "hours": time.Hour,
	"d": Day, "day": Day, "days": Day,
	"w": Week, "week": Week, "weeks": Week,
}

// ParseDuration reads what time.ParseDuration reads, and also "1d12h", "2 weeks" and "1h 30min".
func ParseDuration(text string) (time.Duration, error) {
	rest := normalizeSpaces(text)
	if d, err := time.ParseDuration(rest); err == nil {
		return d, nil
	}
	rest = strings.TrimPrefix(rest, "+")
	sum := new(big.Rat)
	for {
		m := durationTerm.FindStringSubmatch(rest)
		if len(m) == 0 || durationUnits[strings.ToLower(m[2])] == 0 {
			return 0, fmt.Errorf("%q is not a duration such as 30s, 10m, 2h or 7d", text)
		}
		if m[2] == "M" {
			return 0, fmt.Errorf("%q can mean minutes or months; write %smin, or a number of days", text, m[1])
		}
		sum.Add(sum, multiply(m[1], int64(durationUnits[strings.ToLower(m[2])])))
		if rest = rest[len(m[0]):]; rest == "" {
			break
		}
	}
	ns := new(big.Int).Quo(sum.Num(), sum.Denom())
	if !ns.IsInt64() {
		return 0, fmt.Errorf("%q is too long a duration", text)
	}
	return time.Duration(ns.Int64()), nil
}
