package detector

import (
	"errors"
	"fmt"
	"time"
)

// Bounds of a Profile.
const (
	MinPeriod = 50 * time.Millisecond
	MaxPeriod = time.Minute
	MinMissed = 3
	MaxMissed = 120
	// MinInterval bounds Profile.Interval. Shorter intervals cost CPU for little gain.
	MinInterval = 20 * time.Millisecond
)

// ErrProfile is wrapped by the errors of Profile.Validate and New.
var ErrProfile = errors.New("detector: bad options")

// Profile sets the heartbeat rate and the failure thresholds.
type Profile struct {
	// Period is the unit of silence, Windows' SameSubnetDelay; it also is how long grace lasts.
	Period time.Duration
	// Missed is the number of silent periods after which a path, node or daemon has failed:
	// Windows' SameSubnetThreshold. MissedRouted is that for a path between two subnets,
	// CrossSubnetThreshold.
	Missed, MissedRouted int
	// Interval is the time between two heartbeats on a path, at most Period. A shorter one moves
	// traffic off a failing network long before a node is declared lost. 0 means a tenth of Period,
	// but not less than 100 ms unless Period is less.
	Interval time.Duration
}

// Default returns the profile of Windows Server 2016: a period of one second, 10 missed within a
// subnet and 20 between two.
func Default() Profile {
	return Profile{Period: time.Second, Missed: 10, MissedRouted: 20, Interval: 100 * time.Millisecond}
}

// Fast returns a profile for low-latency networks.
func Fast() Profile {
	return Profile{Period: 100 * time.Millisecond, Missed: 5, MissedRouted: 10, Interval: 100 * time.Millisecond}
}

// Threshold returns the silence after which a node, or a path within a subnet, is Lost.
func (p Profile) Threshold() time.Duration { return time.Duration(p.Missed) * p.Period }

// RoutedThreshold returns the threshold of a path between two subnets.
func (p Profile) RoutedThreshold() time.Duration { return time.Duration(p.MissedRouted) * p.Period }

// SuspectAfter returns the silence after which a path is Suspect: two and a half intervals.
func (p Profile) SuspectAfter() time.Duration { return p.Interval * 5 / 2 }

// TicksPerInterval is how often Judge should be called within an interval.
const TicksPerInterval = 4

// Tick returns how often to call Judge: every quarter of an interval, but at most every 5 ms.
func (p Profile) Tick() time.Duration { return max(p.Interval/TicksPerInterval, 5*time.Millisecond) }

// WithDefaults returns p with its zero fields set: Period and Missed from Default, MissedRouted to
// twice Missed, and Interval as its comment describes.
func (p Profile) WithDefaults() Profile {
	if p.Period == 0 {
		p.Period = Default().Period
	}
	if p.Missed == 0 {
		p.Missed = Default().Missed
	}
	if p.MissedRouted == 0 {
		p.MissedRouted = min(2*p.Missed, MaxMissed)
	}
	if p.Interval == 0 {
		p.Interval = max(p.Period/10, min(p.Period, 100*time.Millisecond))
	}
	return p
}

// Validate checks the profile. The error names the allowed range.
func (p Profile) Validate() error {
	switch {
	case p.Period < MinPeriod || p.Period > MaxPeriod:
		return fmt.Errorf("%w: a heartbeat period of %v: give %v to %v", ErrProfile, p.Period, MinPeriod, MaxPeriod)
	case p.Missed < MinMissed || p.Missed > MaxMissed:
		return fmt.Errorf("%w: %d missed heartbeats: give %d to %d", ErrProfile, p.Missed, MinMissed, MaxMissed)
	case p.MissedRouted < p.Missed || p.MissedRouted > MaxMissed:
		return fmt.Errorf("%w: %d missed heartbeats between subnets: give %d to %d",
			ErrProfile, p.MissedRouted, p.Missed, MaxMissed)
	case p.Interval < MinInterval || p.Interval > p.Period:
		return fmt.Errorf("%w: heartbeats every %v: give %v to the period, %v",
			ErrProfile, p.Interval, MinInterval, p.Period)
	}
	return nil
}
