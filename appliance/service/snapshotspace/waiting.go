package snapshotspace

import (
	"context"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/internal/clock"
)

// A coordinator that measures is asked for a sign of life after each lifeInterval, and has lifeLimit to give it.
// A requested measurement may have run for an hour, and is not given up as quickly.
const (
	lifeInterval     = 500 * time.Millisecond
	lifeLimit        = 3 * time.Second
	measureLifeLimit = time.Minute
)

// askWhileAlive asks the coordinator, and gives up when that stops answering: a dead node closes no connection.
func askWhileAlive(
	ctx context.Context, call spaceCall, ask func(context.Context, spaceCall) (api.SnapshotSpace, error),
) (api.SnapshotSpace, error) {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	limit := lifeLimit
	if call.Measure {
		limit = measureLifeLimit
	}
	watcher.Go(func() {
		for clock.Sleep(ctx, lifeInterval) == nil {
			limited, cancel := context.WithTimeout(ctx, limit)
			_, err := ask(limited, spaceCall{VolumeID: call.VolumeID})
			if cancel(); err != nil {
				giveUp(api.Errorf(api.Unavailable, "the coordinator does not answer: %v", err).WithHint("try again"))
			}
		}
	})
	space, err := ask(ctx, call)
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return space, err
}
