package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"lunar/appliance/api"
)

var (
	// Below 2, the [mirror](../mirror.md#failures) has no redundancy.
	mirrorCurrent = desc("mirror_current_copies", "Number of current copies.", "volume")
	// The state is `current`, `resyncing`, `stale`, `waiting`, `failed` or `offline`.
	mirrorState     = desc("mirror_copy_state", "1 for the copy's state.", "volume", "member", "state")
	mirrorRemaining = desc("mirror_resync_remaining_bytes", "Bytes left in the copy's resync.", "volume", "member")
	// Absent without a finished verification.
	mirrorVerified  = desc("mirror_verified_timestamp_seconds", "When the last verification ended.", "volume")
	mirrorDifferent = desc("mirror_different_bytes", "Bytes that differed at the last verification.", "volume")

	mirrorDescs = []*prometheus.Desc{mirrorCurrent, mirrorState, mirrorRemaining, mirrorVerified, mirrorDifferent}
	copyStates  = []api.CopyState{
		api.CopyCurrent, api.CopyResyncing, api.CopyStale, api.CopyWaiting, api.CopyFailed, api.CopyOffline,
	}
)

func collectMirrors(ch metricSink, all []api.MirroredVolume) {
	for i := range all {
		m := &all[i]
		current := 0.0
		for j := range m.Copies {
			c := &m.Copies[j]
			current += boolValue(c.State == api.CopyCurrent)
			for _, state := range copyStates {
				ch.gauge(mirrorState, boolValue(state == c.State), m.Volume, c.Node, string(state))
			}
			ch.gauge(mirrorRemaining, float64(c.Remaining), m.Volume, c.Node)
		}
		ch.gauge(mirrorCurrent, current, m.Volume)
		if last := m.Verification; last != nil && !last.Finished.IsZero() {
			ch.gauge(mirrorVerified, float64(last.Finished.Unix()), m.Volume)
			ch.gauge(mirrorDifferent, float64(last.Different), m.Volume)
		}
	}
}
