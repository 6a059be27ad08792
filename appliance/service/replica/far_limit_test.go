package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"lunar/internal/clock"
	"lunar/internal/progress"
)

func TestProgressExtendsOnlyLongCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		duration := func(limit callLimiter) time.Duration {
			began := time.Now()
			ctx, cancel := limit(t.Context())
			defer cancel()
			for clock.Sleep(ctx, progress.Interval) == nil {
				progress.Report(ctx)
			}
			return time.Since(began)
		}
		if short, long := duration(shortCall), duration(longCall); short != shortCallLimit || long <= longCallLimit {
			t.Errorf("a short call ended after %v, and a long call after %v", short, long)
		}
	})
}
