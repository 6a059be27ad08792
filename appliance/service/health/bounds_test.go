package health

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestBoundClearsAfterItsLastHit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hits atomic.Uint64
		m := NewBoundMonitor("n1", []Bound{{ID: "files", What: "open files", Remedy: "close some", Hits: hits.Load}})
		go m.Run(t.Context())
		for _, step := range []struct {
			what     string
			count    uint64
			wait     time.Duration
			problems int
		}{
			{"no hit", 0, 0, 0},
			{"a hit", 1, 0, 1},
			{"shortly before the end", 1, boundMemory - time.Second, 1},
			{"another hit", 2, 0, 1},
			{"shortly before the new end", 2, boundMemory - time.Second, 1},
			{"the end", 2, time.Second, 0},
			{"an old hit that no status has seen", 3, boundMemory + boundInterval, 0},
			{"a new counter with a hit", 1, 0, 1},
			{"the end again", 1, boundMemory, 0},
			{"a new counter without a hit", 0, 0, 0},
		} {
			hits.Store(step.count)
			time.Sleep(step.wait)
			if got := m.Problems(); len(got) != step.problems {
				t.Fatalf("%s: %+v", step.what, got)
			}
		}
	})
}
