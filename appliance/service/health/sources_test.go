package health

import (
	"slices"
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
