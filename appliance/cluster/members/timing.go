package members

import "time"

// slowdown returns the factor by which cluster.profile lengthens the database's intervals and timeouts.
//
// On a machine that is short of CPU, each timeout causes elections and TLS handshakes, which cause further timeouts.
// None of these times protects data: Raft is safe with any timing, and a session is renewed only by a committed write.
func (o *Options) slowdown() int { return o.Config.Slowdown() }

// scaled applies the slowdown to a time that was chosen for the default profile.
func (o *Options) scaled(d time.Duration) time.Duration { return d * time.Duration(o.slowdown()) }
