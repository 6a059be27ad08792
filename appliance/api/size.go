package api

import (
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
)

// sizeUnits are the binary prefixes of IEC 80000-13, smallest first.
var sizeUnits = []string{"B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"}

// quantityPattern matches a number and its unit. The digits are limited to bound the arithmetic.
var quantityPattern = regexp.MustCompile(`^(\d{1,20}(?:\.\d{1,20})?|\.\d{1,20})[\s\p{Zs}]*([A-Za-z/]*)$`)

// splitQuantity returns a nil value unless s is a number with an optional unit.
func splitQuantity(s string) (value *big.Rat, number, unit string) {
	m := quantityPattern.FindStringSubmatch(strings.TrimSpace(s))
	if m == nil {
		return nil, "", ""
	}
	value, _ = new(big.Rat).SetString(m[1])
	return value, m[1], m[2]
}

// scale multiplies value by a power of 1024, or of 1000 if decimal is set.
func scale(value *big.Rat, power int, decimal bool) *big.Rat {
	base := big.NewRat(1024, 1)
	if decimal {
		base.SetInt64(1000)
	}
	for range power {
		value.Mul(value, base)
	}
	return value
}

// roundUpBytes returns a whole number of bytes unchanged, and any other as the next multiple of step.
func roundUpBytes(text string, value *big.Rat, step int64) (int64, error) {
	n := new(big.Int).Quo(value.Num(), value.Denom())
	if unit := big.NewInt(step); !value.IsInt() {
		n.Quo(n, unit).Mul(n, unit).Add(n, unit)
	}
	if !n.IsInt64() {
		return 0, fmt.Errorf("%q is too large", text)
	}
	return n.Int64(), nil
}

// ParseSize reads "10GiB", "10G", "1.5 tib" or "1048576": a number and a binary unit in any case,
// bytes without one. Decimal units are refused, since nobody agrees on what 10GB means for a disk.
// A rounded size such as "117.7MiB", which is no whole number of bytes, is rounded up: from the unit MiB on to
// 4 KiB, so that an image of that size has whole sectors.
func ParseSize(s string) (int64, error) {
	value, number, unit := splitQuantity(s)
	if value == nil {
		return 0, fmt.Errorf("%q is not a size; write it as 10GiB or 1.5TiB", s)
	}
	power, decimal, ok := parseUnit(unit)
	if !ok {
		return 0, fmt.Errorf("%q has an unknown unit; use one of %s", s, strings.Join(sizeUnits, ", "))
	}
	value = scale(value, power, decimal)
	switch {
	case decimal:
		return 0, fmt.Errorf("%q can mean %s bytes or %s; write %[3]s, or the number of bytes",
			s, value.FloatString(0), number+sizeUnits[power])
	case power == 0 && !value.IsInt():
		return 0, fmt.Errorf("%q is not a whole number of bytes; add a unit such as GiB", s)
	case power < 2:
		return roundUpBytes(s, value, 1)
	}
	return roundUpBytes(s, value, 4096)
}

// parseUnit returns a unit's power of 1024; G, Gi and GiB are the same. decimal reports a unit such
// as GB, which can also mean a power of 1000.
func parseUnit(unit string) (power int, decimal, ok bool) {
	unit = strings.NewReplacer("BYTES", "B", "BYTE", "B").Replace(strings.ToUpper(unit))
	for i, u := range sizeUnits {
		letter, _, _ := strings.Cut(strings.ToUpper(u), "IB")
		switch {
		case unit == letter || unit == "" && i == 0:
			return i, false, true
		case i > 0 && (unit == letter+"I" || unit == letter+"IB"):
			return i, false, true
		case i > 0 && unit == letter+"B":
			return i, true, true
		}
	}
	return 0, false, false
}

// FormatSize writes n bytes in the largest unit that divides it, if that takes four digits at most,
// or else rounded to one decimal.
func FormatSize(n int64) string {
	whole, i := n, 0
	for i < len(sizeUnits)-1 && whole != 0 && whole%1024 == 0 {
		whole /= 1024
		i++
	}
	if whole < 10000 {
		return strconv.FormatInt(whole, 10) + sizeUnits[i]
	}
	f := float64(whole)
	for i < len(sizeUnits)-1 && f >= 1024 {
		f /= 1024
		i++
	}
	return strconv.FormatFloat(f, 'f', 1, 64) + sizeUnits[i]
}

// RoundSize formats n bytes for tables: in the largest unit that is not above n, with at most one
// decimal.
func RoundSize(n int64) string {
	f, i := float64(n), 0
	for i < len(sizeUnits)-1 && f >= 1023.95 {
		f /= 1024
		i++
	}
	return strings.TrimSuffix(strconv.FormatFloat(f, 'f', 1, 64), ".0") + sizeUnits[i]
}
