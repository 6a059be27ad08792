package labtest

import (
	"os"
	"strconv"
	"time"

	"lunar/internal/bars"
)

// Runs returns how often a test repeats its fault: LUNAR_RUNS, or else usual.
func Runs(usual int) int {
	if n, err := strconv.Atoi(os.Getenv("LUNAR_RUNS")); err == nil && n > 0 {
		return n
	}
	return usual
}

// ExpiringLease returns the lease for a test that waits for one to expire. The bars are for the product's default,
// which healthy nodes can miss on a busy machine.
func ExpiringLease() time.Duration {
	if bars.Enforced() {
		return 2 * time.Second
	}
	return 6 * time.Second
}
