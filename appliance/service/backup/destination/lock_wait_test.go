package destination

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/api"
)

func TestOutwaitLock(t *testing.T) {
	export := t.TempDir()
	must(t, openAsNFS(t, export).Claim(t.Context(), "volume"))
	locked := openAsNFS(t, export).Claim(t.Context(), "volume")
	for name, c := range map[string]struct {
		results []error
		timeout time.Duration
		seconds []float64 // of the attempts
	}{
		"lease expires": {[]error{locked, nil}, api.BackupTimeout, []float64{0, 45}},
		"live writer":   {[]error{locked, locked, locked}, api.BackupTimeout, []float64{0, 45, 225}},
		"short timeout": {[]error{locked}, 10 * time.Second, []float64{0}},
		"failed write":  {[]error{openAsNFS(t, export).explain(syscall.EAGAIN)}, api.BackupTimeout, []float64{0}},
		"other refusal": {[]error{api.Errorf(api.Busy, "in use")}, api.BackupTimeout, []float64{0}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var seconds []float64
			began := time.Now()
			err := Options{Timeout: c.timeout}.OutwaitLock(t.Context(), func(context.Context) error {
				seconds = append(seconds, time.Since(began).Seconds())
				return c.results[min(len(seconds), len(c.results))-1]
			})
			if !errors.Is(err, c.results[len(c.results)-1]) || !slices.Equal(seconds, c.seconds) {
				t.Errorf("%s: attempts after %v s, want %v: %v", name, seconds, c.seconds, err)
			}
		})
	}
}
