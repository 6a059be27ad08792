package steps

import (
	"time"

	"lunar/appliance/cluster/records"
)

// Stopwatch measures the durations in Facts. Each process has its own.
type Stopwatch struct {
	id       string
	progress int
	stepped  time.Time
	lastUp   time.Time
	blocked  streak
	settled  streak
}

// streak measures how long a condition has held in every observation.
type streak struct {
	holds bool
	since time.Time
}

func (s *streak) observe(holds bool, now time.Time) time.Duration {
	if !holds || !s.holds {
		s.since = now
	}
	s.holds = holds
	return now.Sub(s.since)
}

// Measure sets the durations of facts that were observed at now, after r was read.
//
// Settled must not depend on the record. The write that reports a lost path can fail, and the record then still says
// that the paths are settling. The next node would reboot before the hosts have reinstated their paths to this node.
func (s *Stopwatch) Measure(r *records.Rollout, f *Facts, now time.Time) {
	if r.ID != s.id || r.Progress != s.progress {
		*s = Stopwatch{id: r.ID, progress: r.Progress, stepped: now, lastUp: now}
	}
	if f.Up[Turn(r)] {
		s.lastUp = now
	}
	f.InStep = now.Sub(s.stepped)
	f.Down = now.Sub(s.lastUp)
	f.Blocked = s.blocked.observe(r.Reason != "" && !r.Routine, now)
	f.Settled = s.settled.observe(f.recovered(), now)
}

// RestartSettling records that an observation has failed, so that a fault may have gone unnoticed.
func (s *Stopwatch) RestartSettling() { s.settled = streak{} }

func (f *Facts) recovered() bool {
	return f.Unknown == "" && !f.Boot.Rebooting && !f.Boot.Trial && f.Up[f.Self] && f.Unhealthy == "" &&
		f.LostPaths == ""
}
