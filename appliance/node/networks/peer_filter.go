package networks

import (
	"slices"
	"time"

	"lunar/appliance/node/events"
	"lunar/netft"
	"lunar/netft/detector"
)

// maxFailingPeers bounds the peers whose failures a node records in one events.RateWindow.
const maxFailingPeers = 3

// peerFilter keeps a start or a switch's failure from recording events for each pair of nodes, which would overwrite
// the cluster log. The node's own log has all verdicts. The zero value is ready to use.
type peerFilter struct {
	windowStart time.Time
	failing     []string        // the peers whose failures are recorded in this window
	recorded    map[string]bool // by peer: its last failure was recorded
}

// admit reports whether a verdict may be recorded. A recovery is recorded only after the peer's failure was.
func (f *peerFilter) admit(v *netft.Verdict) bool {
	recoveries := []detector.Kind{detector.PathUp, detector.NetworkUp, detector.NodeAlive, detector.DaemonAlive}
	if slices.Contains(recoveries, v.Kind) {
		return f.recorded[v.Peer]
	}
	if v.Time.Sub(f.windowStart) > events.RateWindow {
		f.windowStart = v.Time
		f.failing = nil
	}
	if len(f.failing) < maxFailingPeers && !slices.Contains(f.failing, v.Peer) {
		f.failing = append(f.failing, v.Peer)
	}
	if f.recorded == nil {
		f.recorded = map[string]bool{}
	}
	f.recorded[v.Peer] = slices.Contains(f.failing, v.Peer)
	return f.recorded[v.Peer]
}
