// Package values parses numbers, durations and times as people type them and as Lunar prints them. Sizes and rates
// have their parsers in package api, where plugins can use them. Ambiguous input is refused.
package values

import (
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
)

var (
	leadingZeroes = regexp.MustCompile(`^([+-]?)(?:0_?)+(\d)`)
	thousands     = regexp.MustCompile(`^(\d{1,19}(?:\.\d{1,3})?)[kK]$`)
)

// ParseNumber reads a whole number such as 10, 0x1f or 2.5k. Leading zeroes do not make it octal.
func ParseNumber(text string) (int64, error) {
	digits := leadingZeroes.ReplaceAllString(strings.TrimSpace(text), "$1$2")
	if m := thousands.FindStringSubmatch(digits); m != nil {
		digits = multiply(m[1], 1000).RatString()
	}
	n, err := strconv.ParseInt(digits, 0, 64)
	if err != nil {
		return 0, fmt.Errorf("%q is not a whole number in its range; write digits without separators", text)
	}
	return n, nil
}

// multiply returns the exact product. The caller has checked that decimal is a decimal number.
func multiply(decimal string, factor int64) *big.Rat {
	value, _ := new(big.Rat).SetString(decimal)
	return value.Mul(value, big.NewRat(factor, 1))
}

// normalizeSpaces trims text, and replaces each run of white space, including no-break spaces, with one space.
func normalizeSpaces(text string) string { return strings.Join(strings.Fields(text), " ") }
