package failover

import (
	"testing"
	"testing/synctest"
	"time"
)

// An unmount that an array pause holds up gets its whole time afterwards.
func TestUnmountLimitStartsAgainAfterAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit, pausedFrom, pausedUntil = 15 * time.Second, 9 * time.Second, 100 * time.Second
		began := time.Now()
		ctx, cancel := withLimitUnless(t.Context(), limit, func() bool {
			return time.Since(began) >= pausedFrom && time.Since(began) <= pausedUntil
		})
		defer cancel()
		<-ctx.Done()
		if took := time.Since(began); took != pausedUntil+limit {
			t.Errorf("it ended after %v", took)
		}
	})
}
