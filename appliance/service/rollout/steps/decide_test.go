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
		stopwatch.Measure(&r, &f, now)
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
		{"brief and late", func(m int) bool { return m < 10 || m == 11 }, Finished, 13},
		{"lasting", func(int) bool { return true }, Stopped, 12},
		{"flapping", func(m int) bool { return m%2 == 1 }, Stopped, 61},
	} {
		r := records.Rollout{ID: "id", State: Running, Nodes: []records.RolloutNode{{Name: "a", Step: Recovering}}}
		var stopwatch Stopwatch
		minute := -1
		for r.State == Running && minute < 100 {
			minute++
			now := time.Time{}.Add(time.Duration(minute) * time.Minute)
			f := Facts{Self: "a", Up: map[string]bool{"a": !c.faulty(minute)}, HasHosts: true}
			stopwatch.Measure(&r, &f, now)
			r = Decide(r, f).Next
		}
		if r.State != c.state || minute != c.minute {
			t.Errorf("%s: %s in minute %d", c.name, r.State, minute)
		}
	}
}

// TestSettlingIgnoresTheRecord loses every write, so the record never shows the fault that interrupts the settling.
func TestSettlingIgnoresTheRecord(t *testing.T) {
	for name, fault := range map[string]func(*Facts, *Stopwatch){
		"lost path":      func(f *Facts, _ *Stopwatch) { f.LostPaths = "lost path" },
		"unhealthy":      func(f *Facts, _ *Stopwatch) { f.Unhealthy = "b is down" },
		"drained":        func(f *Facts, _ *Stopwatch) { f.Up["a"] = false },
		"unknown":        func(f *Facts, _ *Stopwatch) { f.Unknown = "no answer" },
		"trial":          func(f *Facts, _ *Stopwatch) { f.Boot.Trial = true },
		"rebooting":      func(f *Facts, _ *Stopwatch) { f.Boot.Rebooting = true },
		"no observation": func(_ *Facts, s *Stopwatch) { s.RestartSettling() },
	} {
		r := records.Rollout{
			ID: "id", State: Running, Reason: "settling", Routine: true,
			Nodes: []records.RolloutNode{{Name: "a", Step: Recovering}},
		}
		var stopwatch Stopwatch
		for second := 0; second <= 60; second += 10 {
			f := Facts{Self: "a", Up: map[string]bool{"a": true}, HasHosts: true}
			if second == 20 {
				fault(&f, &stopwatch)
			}
			stopwatch.Measure(&r, &f, time.Time{}.Add(time.Duration(second)*time.Second))
			if state := Decide(r, f).Next.State; second < 50 && state != Running || second == 60 && state != Finished {
				t.Errorf("%s: %s in second %d", name, state, second)
			}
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
