package pace

import (
	"context"
	"errors"
	"math"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// timeOf returns how long some callers take, each of which waits ten times for 100 bytes.
func timeOf(t *testing.T, p *Pacer, callers int) time.Duration {
	began := time.Now()
	var all sync.WaitGroup
	for range callers {
		all.Go(func() {
			for range 10 {
				if err := p.Wait(t.Context(), 100); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	return time.Since(began)
}

func TestCallersShareTheRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		expect := func(what string, got, want time.Duration) {
			if got != want {
				t.Errorf("%s: %v, want %v", what, got, want)
			}
		}
		expect("nil", timeOf(t, nil, 2), 0)
		expect("no rate", timeOf(t, New(0), 2), 0)
		p := New(1000)
		expect("one caller", timeOf(t, p, 1), time.Second)
		expect("three callers", timeOf(t, p, 3), 3*time.Second)
		time.Sleep(time.Hour)
		expect("after a pause", timeOf(t, p, 1), time.Second-Slack)
		p.SetRate(500)
		expect("at half the rate", timeOf(t, p, 1), 2*time.Second)
	})
}

func TestLongWaitEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := New(1).Wait(ctx, math.MaxInt64); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v", err)
		}
	})
}
