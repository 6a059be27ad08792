package filesystem

import (
	"context"
	"time"

	"lunar/internal/clock"
)

const (
	freeSpaceTries = 10
	freeSpacePause = 300 * time.Millisecond
)

// AwaitFreeSpace calls isEnough until it returns true or an error, but only for a few seconds. A volume that seems full
// must be asked again, since deleted files are freed in the background, and statfs does not wait for that.
func AwaitFreeSpace(ctx context.Context, isEnough func() (bool, error)) (enough bool, err error) {
	for tries := 1; ; tries++ {
		if enough, err = isEnough(); enough || err != nil || tries == freeSpaceTries {
			return enough, err
		}
		if err := clock.Sleep(ctx, freeSpacePause); err != nil {
			return false, err
		}
	}
}
