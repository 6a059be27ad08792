package clock

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestPollerWakesEachWaiterAtItsTick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := Poller{Period: time.Second}
		for range 2 { // the second round restarts the timer
			first := time.Now().Add(UntilTick(p.Period))
			var waiters sync.WaitGroup
			for skipped := range 3 {
				waiters.Go(func() {
					due := first.Add(time.Duration(skipped) * p.Period)
					err := p.Await(t.Context(), func() bool { return !time.Now().Before(due) })
					if err != nil || !time.Now().Equal(due) {
						t.Errorf("woken %v late: %v", time.Since(due), err)
					}
				})
			}
			waiters.Wait()
		}
	})
}

func TestPollerForgetsACancelledWaiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := Poller{Period: time.Second}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		err := p.Await(ctx, func() bool {
			t.Error("the condition ran after Await had returned")
			return true
		})
		if !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
		time.Sleep(time.Minute)
	})
}
