package alerts

import (
	"testing"
	"time"

	"lunar/appliance/api"
)

func TestSilences(t *testing.T) {
	s := newSimulation()
	warning := problem("a", api.HealthWarning)
	critical := problem("a", api.HealthCritical)
	mute := []api.Silence{{Problem: "a", Until: time.Now()}}
	s.planner.silences = mute
	s.run(time.Hour, critical, problem("ab", api.HealthWarning))
	s.run(time.Hour, warning)
	s.expect(t, "all", "WARNING: ab", "RESOLVED: ab")
	s.planner.silences = nil
	s.run(time.Hour, warning)
	s.expect(t, "all", "WARNING: a")
	s.planner.silences = mute
	s.run(time.Hour, critical)
	s.expect(t, "all")
	s.run(time.Hour)
	s.expect(t, "all", "RESOLVED: a")

	s.planner.silences = []api.Silence{{Problem: "a", Health: api.HealthWarning}}
	s.run(time.Hour, warning)
	s.expect(t, "all")
	s.run(time.Hour, critical)
	s.expect(t, "all", "CRITICAL: a")
}

// Otherwise a lasting warning would hide the next critical episode.
func TestCriticalAcknowledgementEndsWithItsSeverity(t *testing.T) {
	for health, want := range map[api.Health]bool{api.HealthCritical: false, api.HealthWarning: true} {
		report := problemReport{problems: []api.Problem{problem("a", health)}}
		if got := report.lacks(api.Silence{Problem: "a", Health: api.HealthCritical}); got != want {
			t.Errorf("with a %s problem, the acknowledgement has ended: %v", health, got)
		}
	}
}
