package slot

import (
	"cmp"
	"strings"
)

// Older reports whether version a precedes version b.
func Older(a, b string) bool { return compareVersions(a, b) < 0 }

// compareVersions orders versions as Debian does (deb-version(7)): negative when a is the older
// one.
func compareVersions(a, b string) int {
	epochA, a := cutEpoch(a)
	epochB, b := cutEpoch(b)
	a, revisionA := cutRevision(a)
	b, revisionB := cutRevision(b)
	return cmp.Or(comparePart(epochA, epochB), comparePart(a, b), comparePart(revisionA, revisionB))
}

func cutEpoch(v string) (epoch, rest string) {
	if epoch, rest, found := strings.Cut(v, ":"); found {
		return epoch, rest
	}
	return "", v
}

func cutRevision(v string) (upstream, revision string) {
	if at := strings.LastIndexByte(v, '-'); at >= 0 {
		return v[:at], v[at+1:]
	}
	return v, ""
}

// comparePart compares alternating runs of text, by rank, and of digits, by value.
func comparePart(a, b string) int {
	for a != "" || b != "" {
		for rank(a) != 0 || rank(b) != 0 {
			if d := cmp.Compare(rank(a), rank(b)); d != 0 {
				return d
			}
			a, b = a[1:], b[1:]
		}
		var x, y string
		x, a = cutNumber(a)
		y, b = cutNumber(b)
		if d := cmp.Or(cmp.Compare(len(x), len(y)), cmp.Compare(x, y)); d != 0 {
			return d
		}
	}
	return 0
}

// rank orders first bytes: a tilde, the end or a digit, letters, others.
func rank(s string) int {
	switch {
	case s == "" || isDigit(s[0]):
		return 0
	case s[0] == '~':
		return -1
	case s[0]|0x20 >= 'a' && s[0]|0x20 <= 'z':
		return int(s[0])
	}
	return int(s[0]) + 256
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }

// cutNumber splits off the leading digits of s and strips their leading zeroes.
func cutNumber(s string) (digits, rest string) {
	n := 0
	for n < len(s) && isDigit(s[n]) {
		n++
	}
	return strings.TrimLeft(s[:n], "0"), s[n:]
}
