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
		"node/n2/network-change": true, "node/n2/network-settings": true, "node/n2/network": false,
		"node/n2/drained": false, "node/n22/san-paths": false,
	} {
		if got := slices.ContainsFunc(a.unknown, func(prefix string) bool { return strings.HasPrefix(key, prefix) }); got != want {
			t.Errorf("%s is unknown: %v", key, got)
		}
	}
}

// Receivers of alerts and nodes of other releases know these keys, whatever the texts are.
func TestKeysDoNotDependOnTheWording(t *testing.T) {
	for name, id := range map[api.CauseName]string{
		api.CauseUserRequest: "9e96ebe2", api.CauseFenced: "7ae446de", api.CauseBackup: "7dd7f8e1", "Later": "Later",
	} {
		var a statusBuilder
		reason := api.StateReason{Causes: []api.Cause{{Name: name, What: "other words"}}}
		a.explain(problemkind.VolumeAlarm, "V", "volume V", api.Redirected, reason)
		if got := a.Problems[0].Key; got != "volume/V/access/"+id {
			t.Errorf("%s has the key %s", name, got)
		}
	}
	var a statusBuilder
	var c api.Cluster
	c.Advise("08218a12", "other words")
	if a.cluster(c, nil); a.Problems[0].Key != "cluster/08218a12" {
		t.Errorf("%+v", a.Problems)
	}
}
