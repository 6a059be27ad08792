package steps

import (
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/machine/maintenance"
)

// mirrorWith returns a volume whose copy on node a is current, and whose copy on node b is in the given state.
func mirrorWith(state api.CopyState) []api.VolumeDetail {
	return []api.VolumeDetail{{
		Volume: api.Volume{Name: "V", Mirror: &api.Mirror{Copies: []api.MirrorCopy{
			{MirrorDisk: api.MirrorDisk{Node: "a"}, State: api.CopyCurrent},
			{MirrorDisk: api.MirrorDisk{Node: "b"}, State: state},
		}}},
		Nodes: []api.VolumeNode{{Node: "a", State: api.Direct}, {Node: "b", State: api.Redirected}},
	}}
}

func TestOnlyAFailedCopyIsUnhealthy(t *testing.T) {
	for state, want := range map[api.CopyState]string{
		api.CopyCurrent: "", api.CopyResyncing: "", api.CopyFailed: "the copy of volume V on node b has failed",
	} {
		if got := Unhealthy(nil, mirrorWith(state), ""); got != want {
			t.Errorf("%s: %q", state, got)
		}
	}
	takenOffline := mirrorWith(api.CopyOffline)
	takenOffline[0].Nodes = takenOffline[0].Nodes[:1]
	if got := Resyncing(takenOffline); got != "" {
		t.Errorf("a volume that was taken offline on b: %q", got)
	}
}

// A resync may outlast the limits for faults, and a brief fault right after it must not stop the update.
func TestUpdateWaitsForTheResync(t *testing.T) {
	for _, c := range []struct {
		step, running string
		resync        int // minutes
		state         string
		minute        int // at which the step ends
	}{
		{Recovering, "new", 30, Finished, 31},
		{Verified, "old", 30, Running, 31},
		{Recovering, "new", 100, Stopped, 61},
	} {
		r := records.Rollout{
			ID: "id", State: Running, Version: "new", Nodes: []records.RolloutNode{{Name: "b", Step: c.step}},
		}
		var stopwatch Stopwatch
		minute := -1
		for r.State == Running && r.Nodes[0].Step == c.step {
			minute++
			f := Facts{Self: "b", Up: map[string]bool{"b": true}, Boot: maintenance.Boot{Version: c.running}}
			if minute < c.resync {
				f.Resyncing = Resyncing(mirrorWith(api.CopyResyncing))
			} else if minute == c.resync {
				f.Unhealthy = "a brief fault"
			}
			stopwatch.Measure(&r, &f, time.Time{}.Add(time.Duration(minute)*time.Minute))
			r = Decide(r, f).Next
		}
		if r.State != c.state || minute != c.minute {
			t.Errorf("%+v: %s in minute %d", c, r.State, minute)
		}
	}
}

func TestStalledMirrors(t *testing.T) {
	for _, c := range []struct {
		unconverted  bool
		old, holders []string
		stalls       bool
	}{
		{true, []string{"a", "b"}, nil, false},
		{true, []string{"a"}, []string{"a"}, true},
		{true, []string{"c"}, nil, true},
		{true, nil, nil, false}, // the update waits for the conversion
		{false, []string{"c"}, nil, false},
		{false, []string{"b"}, nil, true}, // b has returned late
	} {
		volumes := mirrorWith(api.CopyStale)
		volumes[0].Mirror.Unconverted = c.unconverted
		s := FindStall(volumes, c.old)
		if waits := Resyncing(s.Others(volumes)) != ""; waits == c.stalls || !slices.Equal(s.Holders, c.holders) {
			t.Errorf("%+v: %+v", c, s)
		}
	}
}

func TestProxyRebootsTheLastCopyLast(t *testing.T) {
	r := records.Rollout{ID: "id", State: Running, Nodes: []records.RolloutNode{
		{Name: "b", Step: Done}, {Name: "a", Step: Verified}, {Name: "c", Step: Verified},
	}}
	stall := Stall{Volumes: []string{"V"}, Old: []string{"a", "c"}, Holders: []string{"a"}}
	stored := Join(r, "", "b", Facts{Stall: stall})
	if Turn(&stored) != "b" || stored.Reason != ConversionNotice || CheckReplace(&stored) == nil {
		t.Errorf("nodes of 0.8 read %+v", stored)
	}
	if plain, proxy := Split(stored); Subject(&plain, proxy, "b") != "c" || Subject(&plain, proxy, "c") != "" {
		t.Errorf("node %q is the proxy in %+v", proxy, plain)
	}
}

func TestProxyOutlastsAStopButNotACancellation(t *testing.T) {
	r := records.Rollout{ID: "id", State: Stopped, Nodes: []records.RolloutNode{
		{Name: "b", Step: Done}, {Name: "a", Step: Recovering}, {Name: "c", Step: Verified},
	}}
	stored := Join(r, "b", "b", Facts{Up: map[string]bool{"b": true}})
	if _, proxy := Split(stored); proxy != "b" {
		t.Errorf("the stopped update is %+v", stored)
	}
	if canceled, err := Cancel(stored); err != nil || !slices.Equal(canceled.Nodes, r.Nodes) {
		t.Errorf("the canceled update is %+v: %v", canceled, err)
	}
}
