package machines

import (
	"slices"
	"testing"

	"lunar/appliance/api"
)

func TestClusterInterfaces(t *testing.T) {
	peer := api.NetworkMember{Node: "n2", Interface: "other"}
	got := clusterInterfaces([]api.Network{
		{Role: api.RoleCluster, Members: []api.NetworkMember{{Node: "n1", Interface: "shared"}, peer}},
		{Role: api.RoleCluster, Members: []api.NetworkMember{{Node: "n1", Interface: "alone"}}},
		{Role: api.RoleNone, Members: []api.NetworkMember{{Node: "n1", Interface: "unused"}, peer}},
	}, "n1")
	if !slices.Equal(got, []string{"shared"}) {
		t.Errorf("%q", got)
	}
}
