package networks

import (
	"fmt"
	"slices"
	"time"

	"lunar/appliance/node/events"
	"lunar/netft"
	"lunar/netft/detector"
)

// maxFailingPeers bounds the peers for which a node records one kind of failure in one events.RateWindow. Each kind
// has its own budget, so that a failed network cannot hide a node's death.
const maxFailingPeers = 3

// recoveryFrom maps each kind of recovery to the failure that it ends.
var recoveryFrom = map[detector.Kind]detector.Kind{
	detector.PathUp: detector.PathLost, detector.NetworkUp: detector.NetworkDown,
	detector.NodeAlive: detector.NodeLost, detector.DaemonAlive: detector.DaemonStalled,
}

// peerFilter keeps a start or a switch's failure from recording events for each pair of nodes, which would overwrite
// the cluster log. The node's own log has all verdicts. The zero value is ready to use.
type peerFilter struct {
	windowStart time.Time
	failing     map[detector.Kind][]string // the peers whose failures are recorded in this window
	recorded    map[peerFailure]bool       // until the recovery
}

type peerFailure struct {
	kind       detector.Kind
	peer, path string
}

func failureOf(kind detector.Kind, v *netft.Verdict) peerFailure {
	f := peerFailure{kind: kind, peer: v.Peer}
	switch kind {
	case detector.NetworkDown:
		f.path = v.Network
	case detector.PathLost:
		f.path = fmt.Sprint(v.Network, " ", v.Family)
	}
	return f
}

// admit reports whether a verdict may be recorded. A recovery is recorded only if its failure was.
func (f *peerFilter) admit(v *netft.Verdict) bool {
	if kind, recovers := recoveryFrom[v.Kind]; recovers {
		failure := failureOf(kind, v)
		recorded := f.recorded[failure]
		delete(f.recorded, failure)
		return recorded
	}
	if f.failing == nil || v.Time.Sub(f.windowStart) > events.RateWindow {
		f.windowStart = v.Time
		f.failing = map[detector.Kind][]string{}
	}
	if peers := f.failing[v.Kind]; !slices.Contains(peers, v.Peer) {
		if len(peers) == maxFailingPeers {
			return false
		}
		f.failing[v.Kind] = append(peers, v.Peer)
	}
	if f.recorded == nil {
		f.recorded = map[peerFailure]bool{}
	}
	f.recorded[failureOf(v.Kind, v)] = true
	return true
}
