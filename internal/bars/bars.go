// Package bars separates speed goals from promises.
//
// A bar is a goal for a duration or a rate. A busy machine misses it without a fault in the code, so a test only
// reports the figure. The suites that want an idle machine set LUNAR_BARS=1, and then a missed bar fails.
//
// A promise is a duration that users or other code rely on: a timeout, a safety deadline, or a figure that the product
// reports. A broken promise fails in every tier. Its limit leaves room for a busy machine, but must stay below the
// time that the operation would take with the fault that the test looks for.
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

// Promise fails the test if a duration exceeds its limit, whether or not bars are enforced.
func Promise(tb testing.TB, what string, took, limit time.Duration) {
	tb.Helper()
	if took > limit {
		tb.Errorf("%s took %v; the limit is %v", what, took, limit)
	}
}

// PromiseWithMargin checks a duration against its bar, and fails in every tier if it misses by more than margin.
func PromiseWithMargin(tb testing.TB, what string, took, bar, margin time.Duration) {
	tb.Helper()
	if took <= bar+margin {
		AtMost(tb, what, took, bar)
	}
	Promise(tb, what, took, bar+margin)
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
