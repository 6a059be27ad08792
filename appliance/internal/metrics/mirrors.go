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
	// A verification that meets no unreadable sector resets it.
	mirrorReadErrors = desc("mirror_copy_read_errors", "Reads that met an unreadable sector.", "volume", "member")
	// Absent without a finished verification.
	mirrorVerified  = desc("mirror_verified_timestamp_seconds", "When the last verification ended.", "volume")
	mirrorDifferent = desc("mirror_different_bytes", "Bytes that differed at the last verification.", "volume")
	mirrorRepaired  = desc("mirror_repaired_bytes", "Bytes that the last verification repaired.", "volume")

	mirrorDescs = []*prometheus.Desc{
		mirrorCurrent, mirrorState, mirrorRemaining, mirrorReadErrors, mirrorVerified, mirrorDifferent, mirrorRepaired,
	}
	copyStates = []api.CopyState{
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
			ch.gauge(mirrorReadErrors, float64(c.ReadErrors), m.Volume, c.Node)
		}
		ch.gauge(mirrorCurrent, current, m.Volume)
		if last := m.Verification; last != nil && !last.Finished.IsZero() {
			ch.gauge(mirrorVerified, float64(last.Finished.Unix()), m.Volume)
			ch.gauge(mirrorDifferent, float64(last.Different), m.Volume)
			ch.gauge(mirrorRepaired, float64(last.Repaired), m.Volume)
		}
	}
}
