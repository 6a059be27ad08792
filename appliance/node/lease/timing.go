package lease

import (
	"time"

	"lunar/datapath/wire"
	"lunar/netft/detector"
)

// scaled lengthens a limit on a peer's silence, chosen for the default heartbeats, in proportion
// to slower ones. Otherwise the pause between two heartbeats would count as a failure.
func (mgr *Manager) scaled(limit time.Duration) time.Duration {
	usual := detector.Default().Period
	return time.Duration(float64(limit) * float64(max(mgr.heartbeatPeriod, usual)) / float64(usual))
}

// PeerSilence returns how long a peer may leave sent data unacknowledged.
func (mgr *Manager) PeerSilence() time.Duration { return mgr.scaled(time.Second) }

// WireTiming returns the limits of connections between nodes and coordinators. Pings keep their
// default rate, so that nodes with different heartbeat periods work together.
func (mgr *Manager) WireTiming() wire.Timing {
	return wire.Timing{Silence: mgr.scaled(wire.DefaultSilence), Connect: mgr.scaled(wire.DefaultConnect)}
}
