package diskfile

import (
	"math"
	"regexp"
	"strconv"
	"strings"

	"lunar/appliance/api"
)

// capacityPattern matches an OVF's capacity with its programmatic unit (DMTF DSP0004), such as "20 byte * 2^30",
// after the spaces are removed.
var capacityPattern = regexp.MustCompile(`^(\d+)(kilo|mega|giga)?bytes?(?:\*(\d+)(?:\^(\d\d?))?)?$`)

var unitPrefixes = map[string]float64{"": 1, "kilo": 1 << 10, "mega": 1 << 20, "giga": 1 << 30}

// parseCapacity returns a capacity in bytes, or 0 if it is no number, as with a reference to a property.
func parseCapacity(text string) int64 {
	m := capacityPattern.FindStringSubmatch(strings.ToLower(strings.Join(strings.Fields(text), "")))
	if m == nil {
		return 0
	}
	number := func(digits string) float64 {
		if digits == "" {
			return 1
		}
		n, _ := strconv.ParseFloat(digits, 64) // too many digits give infinity
		return n
	}
	// A float64 is exact up to 8 PiB.
	if bytes := number(m[1]) * unitPrefixes[m[2]] * math.Pow(number(m[3]), number(m[4])); bytes <= 1<<53 {
		return int64(bytes)
	}
	return 0
}

// warnOfCapacity warns if a disk of that size is smaller than its OVF says. It is not refused, since some
// exporters round the capacity up.
func (s *sourceDisk) warnOfCapacity(size int64) {
	if size < s.capacity {
		s.warn("holds a disk of %s, but the OVF gives a capacity of %s: it may be truncated; compare it with the "+
			"original before you delete the original", api.FormatSize(size), api.FormatSize(s.capacity))
	}
}
