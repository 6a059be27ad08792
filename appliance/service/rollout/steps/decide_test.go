package steps

import (
	"testing"
	"time"

	"lunar/appliance/api"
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

func TestRecoveryLimitCountsFromTheFault(t *testing.T) {
	for _, c := range []struct {
		name   string
		faulty func(minute int) bool
		state  string
		minute int
	}{
		{"brief and late", func(m int) bool { return m < 10 || m == 11 }, Finished, 14},
		{"lasting", func(int) bool { return true }, Stopped, 12},
		{"flapping", func(m int) bool { return m%2 == 1 }, Stopped, 61},
	} {
		r := records.Rollout{ID: "id", State: Running, Nodes: []records.RolloutNode{{Name: "a", Step: Recovering}}}
		var stopwatch Stopwatch
		minute, revision := -1, int64(1)
		for r.State == Running && minute < 100 {
			minute++
			now := time.Time{}.Add(time.Duration(minute) * time.Minute)
			f := Facts{Self: "a", Up: map[string]bool{"a": !c.faulty(minute)}, HasHosts: true}
			f.InStep, f.Unchanged = stopwatch.Read(&r, revision, now)
			f.Blocked = stopwatch.Blocked(&r, now)
			next := Decide(r, f).Next
			if next.Reason != r.Reason {
				revision++
			}
			r = next
		}
		if r.State != c.state || minute != c.minute {
			t.Errorf("%s: %s in minute %d", c.name, r.State, minute)
		}
	}
}

func TestInstallationOutlastsAnElection(t *testing.T) {
	r := records.Rollout{ID: "id", State: Running, Nodes: []records.RolloutNode{{Name: "a", Step: Installing}}}
	for _, c := range []struct {
		code    api.Code
		blocked time.Duration
		state   string
	}{{api.Unavailable, 0, Running}, {api.Unavailable, 2 * HealthLimit, Stopped}, {api.Invalid, 0, Stopped}} {
		f := Facts{Self: "a", InStep: 3 * HealthLimit, Blocked: c.blocked}
		if got := Failed(r, f, Install, api.Errorf(c.code, "failed")); got.State != c.state {
			t.Errorf("%+v: %+v", c, got)
		}
	}
}
