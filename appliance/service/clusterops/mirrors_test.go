package clusterops

import (
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
)

// mirrorView has volume V on n1 and n2, coordinated by n1.
func mirrorView(current string) *elections.View {
	ready := map[string]elections.CopyStatus{"V": {Promotable: true}}
	return &elections.View{
		Nodes: map[string]elections.Presence{
			"n1": {Paths: map[string]bool{"V": true}, Copies: ready},
			"n2": {Paths: map[string]bool{"V": false}, Copies: ready},
			"n3": {Paths: map[string]bool{"V": false}},
		},
		Assignments: map[string]elections.Assignment{"V": {}},
		Mirrors: map[string]records.Mirror{
			"V": {Copies: []records.MirrorCopy{{Node: "n1"}, {Node: "n2"}}, Current: strings.Fields(current)},
		},
	}
}

func TestLastCurrentCopyCannotBeSpared(t *testing.T) {
	const up, refusal = api.NodeUp, "it has the last current copy of V among the nodes in service"
	for _, test := range []struct {
		current string
		second  api.NodeState
		node    string
		want    string
	}{
		{"n1 n2", up, "n1", ""},
		{"n1", up, "n1", refusal},
		{"n1", up, "n2", ""},
		{"n1 n2", api.NodeDrained, "n1", refusal},
	} {
		r := newRedundancy(nodesIn(0, up, test.second, up), mirrorView(test.current), func(id string) string { return id })
		if got := strings.Join(r.outagesWithout(test.node), "; "); got != test.want {
			t.Errorf("%+v: got %q", test, got)
		}
	}
}

func TestLastCopyCannotBeRemoved(t *testing.T) {
	for current, want := range map[string]string{"n1 n2": "", "n1": "n1", "n2": "n2", "": "n1 n2"} {
		var needed []string
		for _, node := range []string{"n1", "n2", "n3"} {
			if len(lastCopiesOn(mirrorView(current), node)) > 0 {
				needed = append(needed, node)
			}
		}
		if got := strings.Join(needed, " "); got != want {
			t.Errorf("with current copies on %q, the nodes %q are needed, want %q", current, got, want)
		}
	}
}

func TestThirdCopySparesANodeOnlyOnceItIsCurrent(t *testing.T) {
	for current, needed := range map[string]bool{"n1": true, "n1 n3": false} {
		view := mirrorView(current)
		m := view.Mirrors["V"]
		m.Copies = append(m.Copies, records.MirrorCopy{Node: "n3"})
		view.Mirrors["V"] = m
		view.Nodes["n3"] = view.Nodes["n2"]
		r := newRedundancy(nodesIn(0, api.NodeUp, api.NodeUp, api.NodeUp), view, func(id string) string { return id })
		outages, last := r.outagesWithout("n1"), lastCopiesOn(view, "n1")
		if len(outages) > 0 != needed || len(last) > 0 != needed {
			t.Errorf("with current copies on %q, n1 has the outages %q and the last copies of %q", current, outages, last)
		}
	}
}
