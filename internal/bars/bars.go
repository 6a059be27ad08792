// Package bars keeps measurements apart from tests.
//
// A bar is a goal for a duration or a rate. A busy machine misses it without a fault in the code, so a test only
// reports the figure. The suites that want an idle machine set LUNAR_BARS=1, and then a missed bar fails.
package bars

import (
	"os"
	"testing"
	"time"
)

// Enforced reports whether a missed bar fails the test.
func Enforced() bool { return os.Getenv("LUNAR_BARS") == "1" }

// AtMost holds a duration against its bar.
func AtMost(tb testing.TB, what string, took, bar time.Duration) {
	tb.Helper()
	if took > bar {
		Missed(tb, "%s took %v; the bar is %v", what, took, bar)
	}
}

// Missed reports a missed bar, and fails the test if bars are enforced.
func Missed(tb testing.TB, format string, args ...any) {
	tb.Helper()
	if Enforced() {
		tb.Errorf(format, args...)
		return
	}
	tb.Logf("missed a bar, which LUNAR_BARS=1 enforces: "+format, args...)
}
