package filesystem

import (
	"context"
	"slices"
	"time"

	"lunar/internal/clock"
)

// spreadSamples calls sample n times, with pauses that add up to span. A short burst of other work then distorts only a
// few of the samples, and not their median.
func spreadSamples(ctx context.Context, n int, span time.Duration, sample func() error) error {
	for range n {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := sample(); err != nil {
			return err
		}
		if err := clock.Sleep(ctx, span/time.Duration(n)); err != nil {
			return err
		}
	}
	return nil
}

func median(values []time.Duration) time.Duration {
	if len(values) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(values))[len(values)/2]
}
