package clock

import (
	"context"
	"errors"
	"iter"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestSleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := Sleep(ctx, time.Second); err != nil || time.Since(began) != time.Second {
			t.Errorf("%v after %v", err, time.Since(began))
		}
		if err := Sleep(ctx, time.Hour); !errors.Is(err, context.DeadlineExceeded) || time.Since(began) != time.Minute {
			t.Errorf("%v after %v", err, time.Since(began))
		}
	})
}

func TestTicksKeepTheirPeriodUntilTheContextEnds(t *testing.T) {
	for _, c := range []struct {
		ticks func(context.Context, time.Duration) iter.Seq[time.Time]
		want  []int // seconds
		ended int   // rounds with a context that has ended
	}{{Ticks, []int{10, 20, 30}, 0}, {NowAndTicks, []int{0, 10, 20, 30}, 1}} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			ctx, cancel := context.WithTimeout(t.Context(), 35*time.Second)
			defer cancel()
			var got []int
			for now := range c.ticks(ctx, 10*time.Second) {
				got = append(got, int(now.Sub(began)/time.Second))
				time.Sleep(3 * time.Second)
			}
			if !slices.Equal(got, c.want) || time.Since(began) != 35*time.Second {
				t.Errorf("ticks at %v, want %v; the end came after %v", got, c.want, time.Since(began))
			}
			if n := len(slices.Collect(c.ticks(ctx, time.Second))); n != c.ended {
				t.Errorf("%d rounds after the end, want %d", n, c.ended)
			}
			for range c.ticks(t.Context(), time.Second) {
				break // the runtime panics if the iterator goes on
			}
		})
	}
}
