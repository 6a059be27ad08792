package volumes

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/datapath/volume"
)

func TestNoQueueingBesideANodeThatWouldNotWaitForIt(t *testing.T) {
	current, older := api.Features(), []string{api.FeatureImageMove}
	for name, c := range map[string]struct {
		record, session []string
		stop            bool
	}{
		"upgraded":          {older, current, false},
		"gone back":         {current, older, true},
		"down":              {current, nil, false},
		"older and down":    {older, nil, true},
		"names no features": {nil, []string{}, true},
	} {
		view := &elections.View{Nodes: map[string]elections.Presence{}}
		if c.session != nil {
			view.Nodes["n2"] = elections.Presence{Features: c.session}
		}
		f := outageFacts{disk: volume.DiskWorking} // the probes notice a loss only seconds later
		f.shortLeaseWait = anyIgnoresQueues([]records.Member{{Name: "n2", Features: c.record}}, view)
		tracker := outageTracker{timing: newOutageTiming(simLimit)}
		if v := tracker.step(0, f); v.stopQueue != c.stop {
			t.Errorf("%s: %+v", name, v)
		}
	}
}
