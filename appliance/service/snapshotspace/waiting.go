package snapshotspace

import (
	"context"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/internal/clock"
)

// A coordinator that measures is asked for a sign of life after each lifeInterval, and has lifeLimit to give it.
const (
	lifeInterval = 500 * time.Millisecond
	lifeLimit    = 3 * time.Second
)

// askWhileAlive asks another node, and gives up when that stops answering: a dead node closes no connection.
func askWhileAlive(
	ctx context.Context, call spaceCall, ask func(context.Context, spaceCall) (api.SnapshotSpace, error),
) (api.SnapshotSpace, error) {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	watcher.Go(func() {
		for clock.Sleep(ctx, lifeInterval) == nil {
			limited, cancel := context.WithTimeout(ctx, lifeLimit)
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

// turnTable lets one caller at a time measure a volume, since each holds all its extents in memory.
type turnTable struct {
	busy sync.Map // by volume ID, a channel that is closed at the end of the turn
}

// take waits for the turn, and reports whether that has come before the end of ctx.
func (t *turnTable) take(ctx context.Context, volumeID string) (release func(), ok bool) {
	own := make(chan struct{})
	for {
		other, taken := t.busy.LoadOrStore(volumeID, own)
		if !taken {
			return func() { t.busy.Delete(volumeID); close(own) }, true
		}
		ended, _ := other.(chan struct{})
		select {
		case <-ended:
		case <-ctx.Done():
			return nil, false
		}
	}
}
