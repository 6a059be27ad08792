package health

import (
	"strings"
	"testing"

	"lunar/appliance/api"
)

// TestAssessment checks that each problem is reported once, with advice, the worst first.
func TestAssessment(t *testing.T) {
	var a statusBuilder
	a.cluster(api.Cluster{Advice: []string{"Not one more voter may fail."}, AdviceIDs: []string{"08218a12"}}, nil)
	a.nodes([]api.Node{{Name: "n1", State: api.NodeUp}, {Name: "n2", State: api.NodeDown}, {Name: "n3", State: api.NodeDrained}}, nil)
	a.volumes([]api.Volume{
		{Name: "A", State: api.Direct, StateReason: parsed("the LUN shrank"), Size: 100 << 30, Free: 50 << 30},
		{Name: "B", State: api.Redirected, StateReason: parsed("IncompatibleVolumeFilter"),
			Size: 100 << 30, Free: 8 << 30},
		{Name: "C", State: api.StateAbsent, StateReason: parsed("the device is gone")},
		{Name: "D", State: api.Redirected, StateReason: parsed("UserRequest,NoDiskConnectivity"),
			Size: 100 << 30, Free: 1 << 30},
	}, nil)
	a.otherNodes([]api.VolumeDetail{{Volume: api.Volume{Name: "A"},
		Nodes: []api.VolumeNode{{Node: "n3", State: api.Redirected, StateReason: parsed("UserRequest; errors")}}}})
	a.networks(api.Networks{Networks: []api.Network{{Name: "Back", Role: api.RoleCluster, State: api.NetworkDown}}}, nil)
	a.images([]api.Image{{Size: 1 << 40}}, nil)
	a.targets([]api.Target{
		{Name: "iqn.a", Restricted: true, Reason: "a secret does not open", LUNs: []api.LUN{{Number: 3, Image: "C/x", State: api.LUNUnavailable, Reason: "no volume"}}},
		{Name: "iqn.c", AllowAll: true, LUNs: []api.LUN{{State: api.LUNOnline}}},
		{Name: "iqn.b", LUNs: []api.LUN{{State: api.LUNOnline}}},
	}, nil)
	a.sessions(api.Sessions{Sessions: make([]api.Session, 2), Silent: []string{"n2"}}, nil)
	a.finish()

	if a.Health != api.HealthCritical || a.NodesUp != 2 || a.Size != 300<<30 || a.LUNs != 3 || a.Sessions != 2 {
		t.Errorf("%+v", a.Status)
	}
	for _, want := range []struct {
		health api.Health
		text   string
		advice string
	}{
		{api.HealthCritical, "node n2 is down", "lunarctl node evict n2"},
		{api.HealthCritical, "volume C is unavailable: the device is gone", "lunarctl log --volume C"},
		{api.HealthCritical, "only 1% of volume D is free", "lunarctl image move D/PATH"},
		{api.HealthCritical, "no host can log in to target iqn.a", ""},
		{api.HealthCritical, "LUN 3 of iqn.a, C/x, is unavailable: no volume", ""},
		{api.HealthWarning, "Not one more voter", ""},
		{api.HealthWarning, "volume B is redirected: this node", "shared_kernel"},
		{api.HealthWarning, "volume A: the LUN shrank", "log"},
		{api.HealthWarning, "on node n3 volume A is redirected: an administrator requested", "redirect A off"},
		{api.HealthWarning, "on node n3 volume A is redirected: errors", "log"},
		{api.HealthWarning, "network Back is Down", "cables"},
		{api.HealthWarning, "only 8% of volume B", ""},
		{api.HealthWarning, "volume D is redirected: an administrator requested", "volume redirect D off"},
		{api.HealthWarning, "volume D is redirected: this node has no path to the LUN", "multipath"},
		{api.HealthWarning, "the sessions of n2", ""},
		{api.HealthNotice, "the images total 1TiB, and the volumes have a capacity of 300GiB", "free space"},
		{api.HealthWarning, "any host that can reach target iqn.b", "target restrict iqn.b"},
		{api.HealthNotice, "any host that can reach target iqn.c", "target allow iqn.c"},
	} {
		found := 0
		for _, p := range a.Problems {
			if p.Health == want.health && strings.Contains(p.Text, want.text) && strings.Contains(p.Advice, want.advice) {
				found++
			}
		}
		if found != 1 {
			t.Errorf("%s %q (%s) is there %d times", want.health, want.text, want.advice, found)
		}
	}
	if t.Failed() {
		t.Logf("%+v", a.Problems)
	}
	if first, last := a.Problems[0], a.Problems[len(a.Problems)-1]; first.Health != api.HealthCritical || last.Health != api.HealthNotice {
		t.Errorf("from %s to %s", first.Health, last.Health)
	}
}

// TestEmptyStatus checks that a new node is healthy and suggests the first step.
func TestEmptyStatus(t *testing.T) {
	var a statusBuilder
	a.volumes(nil, nil)
	a.finish()
	if a.Health != api.HealthOK || len(a.Problems) != 1 || !strings.Contains(a.Problems[0].Advice, "volume add") {
		t.Errorf("%+v", a.Status)
	}
}

// TestProblemKeys checks that a problem has one key on all nodes, also while a third is down.
func TestProblemKeys(t *testing.T) {
	var here, there statusBuilder
	here.volumeAccess(&api.Volume{Name: "A", State: api.Redirected, StateReason: parsed("NoDiskConnectivity")})
	there.nodes([]api.Node{{Name: "n3", State: api.NodeDown}}, nil)
	there.otherNodes([]api.VolumeDetail{{Volume: api.Volume{Name: "A", State: api.Direct}, Nodes: []api.VolumeNode{
		{Node: "n1", State: api.Redirected, StateReason: parsed("NoDiskConnectivity")},
		{Node: "n3", State: api.StateAbsent},
	}}})
	if len(there.Problems) != 2 || there.Problems[1].Key != here.Problems[0].Key {
		t.Errorf("%+v and %+v", here.Problems, there.Problems)
	}
}

func TestStatusNamesWhatItsTotalsLack(t *testing.T) {
	a := statusBuilder{Status: api.Status{Node: "n1"}}
	a.nodes([]api.Node{{Name: "n1", State: api.NodeUp}, {Name: "n3", State: api.NodeDown, Role: "witness"}}, nil)
	a.volumes([]api.Volume{{Name: "A", State: api.Direct, Size: 1}, {Name: "B", State: api.StateAbsent}}, nil)
	a.sessions(api.Sessions{Silent: []string{"n2"}}, nil)
	a.addSilent([]string{"n2", "n3"})
	if strings.Join(a.Uncounted, ",") != "B" || strings.Join(a.Silent, ",") != "n2" || a.Witness {
		t.Errorf("%+v", a.Status)
	}
}

func TestWitnessDoesNotAdviseToAddAVolume(t *testing.T) {
	a := statusBuilder{Status: api.Status{Node: "w"}}
	a.nodes([]api.Node{{Name: "w", State: api.NodeUp, Role: "witness"}}, nil)
	a.volumes(nil, nil)
	if !a.Witness || len(a.Problems) > 0 {
		t.Errorf("%+v", a.Status)
	}
}
