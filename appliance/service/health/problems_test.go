package health

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"lunar/appliance/api"
)

// everyProblem returns a status with each problem that this package finds.
func everyProblem() []api.Problem {
	var a statusBuilder
	failed := errors.New("no answer")
	a.cluster(api.Cluster{}, failed)
	a.nodes(nil, failed)
	a.networks(api.Networks{}, failed)
	a.volumes(nil, failed)
	a.images(nil, failed)
	a.targets(nil, failed)
	a.sessions(api.Sessions{}, failed)

	a.cluster(api.Cluster{
		Reason: "no leader", Advice: []string{"100% of the voters are needed"}, AdviceIDs: []string{"e6b6c2e1"},
	}, nil)
	a.nodes([]api.Node{
		{Name: "n2", State: api.NodeDown}, {Name: "n3", State: api.NodeDrained}, {Name: "n4", State: api.NodeLeaving},
	}, nil)
	a.networks(api.Networks{Networks: []api.Network{
		{Name: "Back", Role: api.RoleCluster, State: api.NetworkDown},
		{Name: "Jumbo", Role: api.RoleCluster, State: api.NetworkDown,
			Faults: []api.NetworkFault{{Kind: api.FaultMTU, Text: "packets of the MTU are dropped"}}},
		{Name: "Spare", Role: api.RoleCluster, State: api.NetworkPartitioned,
			Faults: []api.NetworkFault{{Kind: api.FaultIPv6, Text: "eth1 of n2 has no IPv6"}}},
	}}, nil)
	a.networks(api.Networks{Node: "n1", FallbackRoutes: []api.FallbackRoute{{Peer: "n5", Interface: "eth0", Address: "fe80::5"}}}, nil)
	a.volumes(nil, nil)
	const allCauses = "UserRequest,NoDiskConnectivity,Backup,Maintenance,InitialisingLayout,Fenced,LeaseLost," +
		"IncompatibleVolumeFilter"
	a.volumes([]api.Volume{
		{Name: "Low", State: api.Direct, Size: 100, Free: 9},
		{Name: "Full", State: api.Direct, Size: 100, Free: 2},
		{Name: "LowRoom", State: api.Direct, Size: 100, Free: 3, Growable: 1 << 30},
		{Name: "FullRoom", State: api.Direct, Size: 100, Growable: 1 << 30},
		volumeIn("A", api.Paused, allCauses+"; it shrank; grow it"),
		volumeIn("B", api.Direct, "it shrank"),
		volumeIn("C", api.Paused, ""),
		volumeIn("D", api.StateAbsent, "it is gone"),
	}, nil)
	a.otherNodes([]api.VolumeDetail{{Volume: volumeIn("F", api.Direct, ""), Nodes: []api.VolumeNode{
		nodeIn("n5", api.Redirected, "Backup"), nodeIn("n6", api.StateAbsent, "it is gone"),
	}}})
	a.images([]api.Image{{Size: 1 << 40}}, nil)
	a.targets([]api.Target{{Name: "iqn.a", Reason: "a secret does not open", LUNs: []api.LUN{
		{Number: 3, Image: "D/x", State: api.LUNUnavailable, Reason: "no volume"},
	}}}, nil)
	a.sessions(api.Sessions{Silent: []string{"n2"}}, nil)
	return a.Problems
}

var parsed = api.ParseReason

func volumeIn(name string, state api.State, reason string) api.Volume {
	return api.Volume{Name: name, State: state, Reason: reason, StateReason: parsed(reason)}
}

func nodeIn(name string, state api.State, reason string) api.VolumeNode {
	return api.VolumeNode{Node: name, State: state, Reason: reason, StateReason: parsed(reason)}
}

func TestVolumeWithoutItsDiskIsCritical(t *testing.T) {
	var a statusBuilder
	a.volumeAccess(new(volumeIn("G", api.StateAbsent, "NoDiskConnectivity")))
	if len(a.Problems) != 1 || a.Problems[0].Health != api.HealthCritical {
		t.Errorf("%+v", a.Problems)
	}
}

// Receivers of alerts and nodes of other releases depend on the keys, and scripts on the rest.
func TestProblemsAsReleased(t *testing.T) {
	var got strings.Builder
	for _, p := range everyProblem() {
		fmt.Fprintf(&got, "%s: %s about %s\n\t%q\n\t%q\n", p.Key, p.Health, p.About, p.Text, p.Advice)
		fmt.Fprintf(&got, "\t%s, on page %s\n", p.Kind, p.Page)
	}
	want, err := os.ReadFile("testdata/problems.txt")
	if err != nil || got.String() != string(want) {
		t.Errorf("the problems differ from testdata/problems.txt (%v):\n%s", err, &got)
	}
}
