package wire

import (
	"testing"
	"time"

	"lunar/datapath/protocol"
)

func TestCoordinatorClockIsNeverAhead(t *testing.T) {
	var c coordinatorClock
	now, ahead := time.Now(), protocol.Stamp(123456789)
	if c.record(0, now); c.at(now) != 0 {
		t.Fatal("the clock of a coordinator that sends none is known")
	}
	read := func(delay time.Duration) (lag protocol.Stamp) {
		now = now.Add(time.Second)
		c.record(protocol.StampOf(now.Add(-delay))+ahead, now)
		return protocol.StampOf(now) + ahead - c.at(now)
	}
	for i, step := range []struct {
		delay time.Duration
		lag   protocol.Stamp
	}{{time.Second, 1001}, {5 * time.Millisecond, 6}, {5 * time.Second, 6}, {0, 1}} {
		if lag := read(step.delay); lag != step.lag {
			t.Errorf("after reading %d it lags by %d ms, not %d", i, lag, step.lag)
		}
	}
	ahead -= 5000 // its machine was paused
	for range clockReadings - 1 {
		read(0)
	}
	if lag := read(0); lag != 1 {
		t.Errorf("after a pause it lags by %d ms", lag)
	}
	if c.at(time.Time{}) != 0 {
		t.Error("no deadline has become one")
	}
}
