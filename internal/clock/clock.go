// Package clock waits for time to pass.
package clock

import (
	"context"
	"iter"
	"time"
)

// Sleep waits for d, or returns the error of ctx if that ends first.
func Sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Ticks yields the time once in each period until ctx ends. Like a time.Ticker, it drops the ticks that a slow loop
// misses.
func Ticks(ctx context.Context, period time.Duration) iter.Seq[time.Time] {
	return ticks(ctx, period, false)
}

// NowAndTicks is like Ticks, but first yields without waiting, even if ctx has ended.
func NowAndTicks(ctx context.Context, period time.Duration) iter.Seq[time.Time] {
	return ticks(ctx, period, true)
}

func ticks(ctx context.Context, period time.Duration, atOnce bool) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		tick := time.NewTicker(period)
		defer tick.Stop()
		for more := !atOnce || yield(time.Now()); more; {
			select {
			case now := <-tick.C:
				more = yield(now)
			case <-ctx.Done():
				return
			}
		}
	}
}
