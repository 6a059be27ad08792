package steps

import (
	"testing"
	"time"

	"lunar/appliance/cluster/records"
)

func TestHealthLimitCountsFromTheFault(t *testing.T) {
	r := records.Rollout{ID: "id", State: Running, Nodes: []records.RolloutNode{{Name: "a", Step: Installing}}}
	var stopwatch Stopwatch
	for minute := range 9 {
		now := time.Time{}.Add(time.Duration(minute) * time.Minute)
		f := Facts{Self: "b", Up: map[string]bool{"a": minute <= 5}}
		f.InStep, f.Unchanged = stopwatch.Read(&r, 1, now)
		f.Down = stopwatch.Down(f.Up["a"], now)
		if state := Decide(r, f).Next.State; (state == Stopped) != (minute == 8) {
			t.Errorf("minute %d: %s", minute, state)
		}
	}
}
