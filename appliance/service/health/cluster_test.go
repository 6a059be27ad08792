package health

import (
	"testing"

	"lunar/appliance/api"
)

func TestNetworkFailsDuringMaintenance(t *testing.T) {
	all := []api.NetworkMember{{Node: "n1"}, {Node: "n2"}, {Node: "n3"}}
	a := statusBuilder{down: []string{"n2"}}
	a.networksOfRemainingNodes(api.Networks{Node: "n1", Networks: []api.Network{
		{Name: "Works", Role: api.RoleCluster, State: api.NetworkPartitioned, Members: all},
		{Name: "OnlyToN2", Role: api.RoleCluster, State: api.NetworkDown, Members: all[:2]},
		{Name: "Failed", Role: api.RoleCluster, State: api.NetworkDown, Members: all},
	}})
	if len(a.Problems) != 1 || a.Problems[0].Key != "network/Failed" {
		t.Errorf("%+v", a.Problems)
	}
}
