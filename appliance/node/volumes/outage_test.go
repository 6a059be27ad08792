package volumes

import (
	"testing"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/datapath/volume"
)

// A node without a session publishes nothing, but its kernel may still have writes.
func TestPauseEndsLateIfANodeHasLostItsSession(t *testing.T) {
	const pauseFrom, arrayBack = time.Minute, 150 * time.Second
	wait := newOutageTiming(simLimit).resumeWait
	for name, c := range map[string]struct{ leaves, wait time.Duration }{
		"during the pause": {pauseFrom + time.Second, wait},
		"as it begins":     {pauseFrom - 5*time.Second, wait},
		"long before":      {time.Second, 0},
		"never":            {simNever, 0},
	} {
		tracker, absent := outageTracker{timing: newOutageTiming(simLimit)}, absentees{}
		var v outageVerdict
		now := time.Duration(0)
		for ; now <= arrayBack || v.arrayDown() && now < time.Hour; now += outageInterval {
			f := outageFacts{disk: volume.DiskWorking, drained: true}
			if now >= pauseFrom && now < arrayBack {
				f.disk = volume.DiskStalled
			}
			node := elections.Presence{Paths: map[string]bool{"v": f.disk == volume.DiskWorking}}
			view := &elections.View{Nodes: map[string]elections.Presence{"n1": node, "n2": node}}
			if now >= c.leaves {
				delete(view.Nodes, "n2")
			}
			f.addCluster(view, "n1", "v")
			f.othersLost = absent.update(now, view, "n1", "v", v.arrayDown()) || f.othersLost
			v = tracker.step(now, f)
		}
		if waited := now - outageInterval - arrayBack; waited != c.wait {
			t.Errorf("n2 leaves %s: n1 resumes after %v, want %v", name, waited, c.wait)
		}
	}
}

func TestCallsFailWhenTheDaemonStopsInAPause(t *testing.T) {
	for name, c := range map[string]struct {
		facts outageFacts
		fail  bool
	}{
		"in a pause":       {outageFacts{disk: volume.DiskStalled, exiting: true}, true},
		"own coordinator":  {outageFacts{disk: volume.DiskStalled, exiting: true, coordinates: true}, false},
		"redirected":       {outageFacts{disk: volume.DiskStalled, exiting: true, othersReach: true}, false},
		"with a good disk": {outageFacts{disk: volume.DiskWorking, exiting: true}, false},
		"running":          {outageFacts{disk: volume.DiskStalled}, false},
	} {
		tracker := outageTracker{timing: newOutageTiming(simLimit)}
		c.facts.stopping = c.facts.exiting
		for now := range 2 * time.Nanosecond { // a coordinator may go missing after the first step
			if v := tracker.step(now, c.facts); v.failCalls != c.fail {
				t.Errorf("%s: %+v", name, v)
			}
		}
	}
}
