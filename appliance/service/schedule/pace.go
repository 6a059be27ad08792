package schedule

import (
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/backup/retention"
)

// Only a regular run expires copies, and only its copy displaces others. All other runs are extra: manual runs, and
// those that the clock has made due although the time has not passed. So whoever can start runs or set the clock, as
// an API token can, cannot flush out the good copies.
const (
	maxManualRuns = 100         // between two regular runs
	stepTolerance = time.Minute // by which clocks may differ
	paceInterval  = time.Hour   // between stored comparisons, and so the most that a change of the owner loses
)

// uptime is a reading of a clock that nobody can set. Readings of different boots cannot be compared.
type uptime struct {
	boot  string
	since time.Duration
}

// measure adds the time since the last comparison to p. An outage of the owner looks like a step of the clock.
func measure(p *records.SchedulePace, n *nodeState) {
	var measured time.Duration
	if p.Boot == n.uptime.boot {
		measured = n.uptime.since - p.Uptime
	}
	if !p.Clock.IsZero() {
		passed := max(measured, 0)
		p.Elapsed += passed
		p.Step -= max(-passed, min(p.Step, passed))
		p.Step += n.now.Sub(p.Clock) - measured
	}
	p.Boot = n.uptime.boot
	p.Uptime = n.uptime.since
	p.Clock = n.now
}

// needsMeasure reports whether the last comparison is too old.
func needsMeasure(s *records.Schedule, n *nodeState) bool {
	return makesCopies(s.Task) && (s.Pace.Boot != n.uptime.boot || n.uptime.since-s.Pace.Uptime >= paceInterval)
}

// suspension returns the measured time that must pass before a run can be regular. It ends at the latest once the
// retention's longest period has passed since the last regular run: one run displaces at most one period's copy.
func suspension(s *records.Schedule, c *calendar) time.Duration {
	policy, err := retention.Parse(s.Keep)
	if err != nil || policy.KeepsAll() {
		return 0
	}
	longest := max(policy.LongestPeriod(), c.shortestInterval())
	return max(0, min(s.Pace.Step.Abs(), longest-s.Pace.Elapsed)-stepTolerance)
}

// isExtra decides on a run that begins now, and notes it in s.Pace.
func isExtra(s *records.Schedule, c *calendar, now time.Time, due bool) bool {
	p := &s.Pace
	if !makesCopies(s.Task) {
		return false
	}
	if !due {
		p.ManualRuns++
		return true
	}
	// A step back and an equal step forward leave no Step, but make the same time due again.
	repeated := p.Regular.Sub(now) <= maxClockWait && !p.Regular.IsZero() && c.next(p.Regular).After(now)
	if repeated || suspension(s, c) > 0 {
		return true
	}
	resumeExpiry(p)
	p.Regular = now
	p.Elapsed = 0
	return false
}

// resumeExpiry accepts the clock as it was at the last comparison, and allows manual runs again.
func resumeExpiry(p *records.SchedulePace) {
	p.Step = 0
	p.ManualRuns = 0
}

// checkManualRun bounds the copies that manual runs add.
func checkManualRun(s *records.Schedule) error {
	if s.Pace.ManualRuns < maxManualRuns {
		return nil
	}
	return api.Errorf(api.Refused, "schedule %s can have at most %d manual runs between two scheduled runs, "+
		"because manual runs expire nothing", s.Name, maxManualRuns).
		WithHint("wait for the next scheduled run, or allow more as root: %s", confirmKeepCommand(s))
}

func confirmKeepCommand(s *records.Schedule) string {
	return fmt.Sprintf("lunarctl schedule set %s --keep '%s'", s.Name, s.Keep)
}

// paceWarnings says if nothing will expire for a long time.
func paceWarnings(s *records.Schedule, c *calendar) []string {
	wait := suspension(s, c)
	if wait <= 2*paceInterval {
		return nil
	}
	return []string{fmt.Sprintf("after an outage or a step of the clock, no copies expire for about %.0f hours; "+
		"if the clock is right, resume expiry as root: %s", wait.Hours(), confirmKeepCommand(s))}
}
