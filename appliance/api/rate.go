package api

import (
	"fmt"
	"math/big"
	"regexp"
	"strings"
)

// rateUnit matches the prefix, the binary mark, the base unit and "per second".
var rateUnit = regexp.MustCompile(`^(?i)(?:([kmgtpe])(i)?)?(bits?|bytes?|b)?(/s|/sec|ps)?$`)

// ParseBandwidth returns a rate in bytes per second. It reads a size as ParseSize does, which "/s" may follow, and
// the decimal units of networks: "100MB/s", "100Mbit", "100Mb/s" and "100Mbps". "no limit" and "unlimited" are 0.
// A fraction of a byte is rounded up, because 0 would remove the limit.
func ParseBandwidth(s string) (int64, error) {
	if word := strings.ToLower(strings.TrimSpace(s)); word == "no limit" || word == "unlimited" {
		return 0, nil
	}
	value, number, unit := splitQuantity(strings.ReplaceAll(s, " /", "/"))
	m := rateUnit.FindStringSubmatch(unit)
	if value == nil || m == nil {
		return 0, fmt.Errorf("%q is not a rate; write it as 100MiB/s or 100Mbit/s", s)
	}
	prefix := strings.ToUpper(m[1])
	power, _, ok := parseUnit(prefix)
	if !ok {
		return 0, fmt.Errorf("%q has an unknown unit; write it as 100MiB/s or 100Mbit/s", s)
	}
	decimal := power > 0 && m[2] == "" && m[3] != ""
	bits := strings.HasPrefix(strings.ToLower(m[3]), "bit")
	switch symbol := m[1] + m[2] + m[3]; {
	case m[3] == "b" && m[4] != "" && decimal && m[1] == prefix, symbol+m[4] == "bps":
		bits = true
	case decimal && m[3]+m[4] == "B":
		return ParseSize(s) // explains why a size such as 100MB is refused
	case m[3] == "b" && decimal, len(m[3]) <= 1 && strings.EqualFold(m[4], "ps") && m[3]+m[4] != "Bps":
		// To tc, for example, mbps means megabytes.
		return 0, fmt.Errorf("%q can mean bits or bytes; write %s%sbit/s or %[2]s%[4]s/s",
			s, number, prefix, sizeUnits[power])
	}
	if bits {
		value.Mul(value, big.NewRat(1, 8))
	}
	return roundUpBytes(s, scale(value, power, decimal), 1)
}
