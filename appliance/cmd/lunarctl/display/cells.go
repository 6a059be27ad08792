package display

import (
	"io"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/internal/values"
)

// TimeCell formats a local time with its offset from UTC, and the zero time as "".
func TimeCell(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return values.FormatTime(t.Local())
}

// SizeCell formats a rounded size. It returns "" for 0, which means unknown.
func SizeCell(n int64) string {
	if n == 0 {
		return ""
	}
	return api.RoundSize(n)
}

// YesOrEmpty formats a flag whose column is mostly empty.
func YesOrEmpty(b bool) string {
	if b {
		return "yes"
	}
	return ""
}

// WarnSilentNodes warns that a list lacks the entries of nodes that did not respond.
func WarnSilentNodes(w io.Writer, what string, nodes []string) {
	if len(nodes) > 0 {
		_, _ = Fprintf(w, "lunarctl: %s of %s are missing: no answer\n", what, strings.Join(nodes, ", "))
	}
}

// DurationCell formats d with three significant digits. It returns "" if d is negative (never).
func DurationCell(d time.Duration) string {
	if d < 0 {
		return ""
	}
	unit := time.Duration(1)
	for d/unit >= 1000 {
		unit *= 10
	}
	return d.Round(unit).String()
}
