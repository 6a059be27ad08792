package labtest

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"lunar/appliance/config"
	"lunar/appliance/test/lab"
	"lunar/internal/bars"
)

// Runs returns how often a test repeats its fault: LUNAR_RUNS, or else usual.
func Runs(usual int) int {
	if n, err := strconv.Atoi(os.Getenv("LUNAR_RUNS")); err == nil && n > 0 {
		return n
	}
	return usual
}

// FaultSelected reports whether LUNAR_FAULTS is empty or names the fault.
func FaultSelected(name string) bool {
	names := os.Getenv("LUNAR_FAULTS")
	return names == "" || slices.Contains(strings.Split(names, ","), name)
}

// ExpiringLease returns the lease for a test that waits for one to expire. The bars are for the product's default,
// which healthy nodes can miss on a busy machine.
func ExpiringLease() time.Duration {
	if bars.Enforced() {
		return time.Duration(config.Default().Cluster.Lease)
	}
	return 6 * time.Second
}

// Timings are the settings that decide how soon a failed node is replaced.
type Timings struct {
	Lease    time.Duration // cluster.lease
	InFlight time.Duration // fence.in_flight
}

// FaultTimings returns the timings for a test that injects random faults. With LUNAR_MINUTES they are the product's
// defaults, which need an idle machine. Otherwise the lease is shortRunLease. LUNAR_LEASE overrides either lease.
func FaultTimings(t *testing.T, shortRunLease time.Duration) Timings {
	t.Helper()
	timings := Timings{Lease: shortRunLease, InFlight: lab.DefaultInFlight}
	if os.Getenv("LUNAR_MINUTES") != "" {
		product := config.Default()
		timings = Timings{Lease: time.Duration(product.Cluster.Lease), InFlight: time.Duration(product.Fence.InFlight)}
	}
	if text := os.Getenv("LUNAR_LEASE"); text != "" {
		var err error
		timings.Lease, err = time.ParseDuration(text)
		Check(t, err)
	}
	t.Logf("LUNAR_LEASE=%v, fence.in_flight is %v", timings.Lease, timings.InFlight)
	return timings
}

// Apply gives a cluster these timings and the product's default profile.
func (t Timings) Apply(c *lab.ClusterConfig) {
	c.Lease = t.Lease.String()
	c.InFlight = t.InFlight
	c.Profile = config.Default().Cluster.Profile
}
