package steps

import (
	"testing"

	"lunar/appliance/cluster/records"
)

func TestCanceledUnsignedUpdateStaysCanceled(t *testing.T) {
	for state, want := range map[string]string{Canceled: Canceled, Stopped: Running} {
		r, err := Resume(records.Rollout{ID: "id", State: state, AllowUnsigned: true})
		if r.State != want || (err == nil) != (want == Running) {
			t.Errorf("%s became %s: %v", state, r.State, err)
		}
	}
}

func TestRecheck(t *testing.T) {
	finished := records.Rollout{Version: "2", State: Finished, Nodes: []records.RolloutNode{{Name: "a", Step: Done}}}
	finished.ID = "id"
	if r := Recheck(finished, Running, map[string]string{"a": "2"}); r.State != Finished {
		t.Errorf("all nodes are updated: %+v", r)
	}
	for node, versions := range map[string]map[string]string{"a": {"a": "1"}, "b": {"a": "2", "b": ""}} {
		for before, want := range map[string]string{Running: Stopped, Canceled: Canceled} {
			r := Recheck(finished, before, versions)
			if resumed, err := Resume(r); err != nil || r.State != want || Turn(&resumed) != node {
				t.Errorf("%s with %v: %+v, %v", before, versions, r, err)
			}
		}
	}
}
