package members

import (
	"time"

	"lunar/appliance/config"
)

// slowdown returns the factor by which cluster.profile lengthens the database's intervals and timeouts.
//
// On a machine that is short of CPU, each timeout causes elections and TLS handshakes, which cause further timeouts.
// None of these times protects data: Raft is safe with any timing, and a session is renewed only by a committed write.
func (o *Options) slowdown() int {
	if o.Config.Profile == config.ProfileRelaxed {
		return config.RelaxedFactor
	}
	return 1
}

// scaled applies the slowdown to a time that was chosen for the default profile.
func (o *Options) scaled(d time.Duration) time.Duration { return d * time.Duration(o.slowdown()) }
