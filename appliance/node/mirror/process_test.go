package mirror

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"lunar/internal/clock"
)

func TestOnlyASilentGateProcessIsKilled(t *testing.T) {
	for answerTime, survives := range map[time.Duration]bool{
		time.Millisecond:        true,
		1500 * time.Millisecond: true,
		7500 * time.Millisecond: true,
		8500 * time.Millisecond: false,
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			ping := func() { _ = clock.Sleep(ctx, answerTime) }
			if got := answersPings(ctx.Done(), time.Tick(pingInterval), ping); got != survives {
				t.Errorf("a process that answers within %v survives: %v", answerTime, got)
			}
		})
	}
}
