package health

import (
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
)

func TestLostPathsOfDrainedNode(t *testing.T) {
	var a statusBuilder
	a.nodes([]api.Node{{Name: "n1", State: api.NodeUp}, {Name: "n2", State: api.NodeDrained}}, nil)
	a.addf(problemkind.SANPaths, named("n1"), "lost")
	a.addf(problemkind.SANPaths, named("n2"), "lost")
	a.excuseDrainedNodes()
	if got := kindsOf(a.Problems); !slices.Equal(got, []string{"node-drained", "san-paths", "san-paths-drained"}) {
		t.Error(got)
	}
}

func TestProblemsOfAnAbsentNodeAreUnknown(t *testing.T) {
	a := statusBuilder{down: []string{"n2"}}
	a.keepProblemsOfAbsentNodes()
	for key, want := range map[string]bool{
		"node/n2/san-paths": true, "node/n2/certificate/api.cert_file": true,
		"node/n2/drained": false, "node/n22/san-paths": false,
	} {
		if got := slices.ContainsFunc(a.unknown, func(prefix string) bool { return strings.HasPrefix(key, prefix) }); got != want {
			t.Errorf("%s is unknown: %v", key, got)
		}
	}
}
