package steps

import (
	"strings"
	"testing"

	"lunar/appliance/api"
)

func TestUnhealthy(t *testing.T) {
	nodes := []api.Node{{Name: "n1", State: api.NodeDrained}, {Name: "n2", State: api.NodeUp}}
	for want, row := range map[string]api.VolumeNode{
		"": {State: api.Redirected},
		"volume V is unavailable on node n1: gone": {State: api.StateAbsent, Reason: "gone"},
		"node n1 has only 1 of 2 SAN paths to volume V": {
			State: api.Direct, Paths: api.DiskPaths{Working: 1, Total: 2},
		},
	} {
		row.Node = "n1"
		volumes := []api.VolumeDetail{{Volume: api.Volume{Name: "V"}, Nodes: []api.VolumeNode{row}}}
		if got := Unhealthy(nodes, volumes, "n1"); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestLostPaths(t *testing.T) {
	logins := func(nodes string) Logins {
		var sessions []api.Session
		for _, node := range strings.Fields(nodes) {
			sessions = append(sessions, api.Session{Node: node, Initiator: "host", Target: "target"})
		}
		return CountLogins(sessions, "n1")
	}
	for now, lost := range map[string]bool{"n1 n1 n2": false, "n1 n2": true, "n2": true, "": false, "n2 n3 n3": false} {
		if got := LostPaths(logins("n1 n1 n2"), logins(now), "n1"); (got != "") != lost {
			t.Errorf("with sessions on %q: %q", now, got)
		}
	}
}
