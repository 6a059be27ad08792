package lease

import (
	"slices"
	"testing"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/netft"
)

func TestSilentNodes(t *testing.T) {
	paths := []netft.PathStats{
		{Peer: "one network", Last: 0}, {Peer: "one network", Last: time.Minute},
		{Peer: "silent", Last: time.Second}, {Peer: "silent", Last: -1},
		{Peer: "firewalled", Last: -1},
		{Peer: "stopped", Last: time.Minute},
	}
	present := map[string]elections.Presence{"self": {}, "one network": {}, "silent": {}, "firewalled": {}}
	if got := silentNodes(paths, present, isolationSilence); !slices.Equal(got, []string{"silent"}) {
		t.Error(got)
	}
}

func TestJudgeSilence(t *testing.T) {
	present := map[string]elections.Presence{"self": {}, "a": {}, "b": {}}
	for _, c := range []struct {
		b        time.Duration
		isolated bool
		lost     []string
	}{{0, false, []string{"a"}}, {isolationSilence - 100*time.Millisecond, false, nil}, {isolationSilence, true, nil}} {
		paths := []netft.PathStats{{Peer: "a", Last: isolationSilence}, {Peer: "b", Last: c.b}}
		if isolated, lost := (&Manager{heartbeatPeriod: 10 * time.Second}).judgeSilence(paths, present); isolated || lost != nil {
			t.Errorf("between two slow heartbeats: isolated %v, lost %v", isolated, lost)
		}
		isolated, lost := new(Manager).judgeSilence(paths, present)
		if isolated != c.isolated || !slices.Equal(lost, c.lost) {
			t.Errorf("b silent for %v: isolated %v, lost %v", c.b, isolated, lost)
		}
	}
}
