package images_test

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/service/images"
)

var errNoRoom = errors.New("no room")

// roomIn reports the bytes in free as images.Room does.
func roomIn(free *atomic.Int64) func(int64) (int64, error) {
	return func(needed int64) (int64, error) {
		if n := free.Load(); n >= needed {
			return n, nil
		}
		return 0, errNoRoom
	}
}

// spendUntilRefused begins each write of 1 MiB as soon as the previous one has been allowed, and returns their number.
func spendUntilRefused(a *images.SpaceAllowance, free *atomic.Int64, limit int, write func() error) int {
	var running sync.WaitGroup
	defer running.Wait()
	for count := range limit {
		allowed := make(chan bool, 2)
		running.Go(func() {
			_ = a.Spend(1<<20, roomIn(free), func() error {
				allowed <- true
				return write()
			})
			allowed <- false
		})
		if !<-allowed {
			return count
		}
	}
	return limit
}

func TestAllowanceCountsWritesInFlight(t *testing.T) {
	const mib, fitting, limit = 1 << 20, 16, 100
	for name, c := range map[string]struct {
		early, late int64 // the space that a write takes when it begins, and when it ends
		err         error
		want        int
	}{
		"writes that wait for a buffer": {late: mib, want: fitting},
		"writes that have their blocks": {early: mib, want: fitting},
		"writes that share their units": {late: mib / 2, want: 2*fitting - 1},
		"writes that fail":              {err: errors.New("bad sector"), want: limit},
	} {
		synctest.Test(t, func(t *testing.T) {
			var free atomic.Int64
			free.Store(fitting * mib)
			got := spendUntilRefused(new(images.SpaceAllowance), &free, limit, func() error {
				free.Add(-c.early)
				time.Sleep(time.Minute)
				free.Add(-c.late)
				return c.err
			})
			if got != c.want {
				t.Errorf("%s: %d were allowed instead of %d, and %d bytes are left", name, got, c.want, free.Load())
			}
		})
	}
}

func TestAllowanceWaitsOnlyNearTheReserve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const writes = 200
		var a images.SpaceAllowance
		var free atomic.Int64
		free.Store(writes << 20)
		for round := range 2 { // the second round finds nothing of the first one in flight
			began := time.Now()
			got := spendUntilRefused(&a, &free, writes, func() error {
				time.Sleep(time.Minute)
				return nil
			})
			if took := time.Since(began); got != writes || took != time.Minute {
				t.Errorf("round %d: %d writes took %s", round, got, took)
			}
		}
	})
}

func TestAllowanceCountsAWriteThatEndsDuringALook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a images.SpaceAllowance
		var free atomic.Int64
		free.Store(1)
		slowRoom := func(needed int64) (int64, error) {
			defer time.Sleep(time.Minute)
			return roomIn(&free)(needed)
		}
		write := func() error {
			time.Sleep(time.Second)
			free.Add(-1)
			return nil
		}
		go func() { _ = a.Spend(1, roomIn(&free), write) }()
		synctest.Wait()
		if err := a.Spend(1, slowRoom, func() error { return nil }); !errors.Is(err, errNoRoom) {
			t.Errorf("the last byte was allowed twice: %v", err)
		}
	})
}
