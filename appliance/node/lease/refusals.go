package lease

// Refusals counts what the servers for other nodes have refused at their limits.
type Refusals struct {
	Layout      uint64 // connections
	NBD         uint64 // connections
	Multiplexed uint64 // connections, streams and requests
}

// Refusals returns the counters of the current membership.
func (mgr *Manager) Refusals() Refusals {
	m := mgr.Current()
	if m == nil || !m.hasServers.Load() {
		return Refusals{}
	}
	return Refusals{Layout: m.layoutServer.Refused(), NBD: m.nbdServer.Refused(), Multiplexed: m.muxServer.Refused()}
}
