package snapshotspace

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/api"
	"lunar/internal/clock"
)

func TestOnlyALiveCoordinatorIsWaitedFor(t *testing.T) {
	const measurement = 20 * time.Second
	for _, life := range []time.Duration{0, measurement / 2, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			begun := time.Now()
			ask := func(ctx context.Context, call spaceCall) (api.SnapshotSpace, error) {
				if time.Since(begun)+call.Limit > life {
					return api.SnapshotSpace{}, clock.Sleep(ctx, time.Hour)
				}
				return api.SnapshotSpace{Held: 1}, clock.Sleep(ctx, call.Limit)
			}
			space, err := askWhileAlive(t.Context(), spaceCall{Limit: measurement}, ask)
			took := time.Since(begun)
			if life > measurement && (err != nil || space.Held != 1) ||
				life < measurement && (api.CodeOf(err) != api.Unavailable || took > life+lifeInterval+lifeLimit) {
				t.Errorf("a life of %v: %+v, %v after %v", life, space, err, took)
			}
		})
	}
}
