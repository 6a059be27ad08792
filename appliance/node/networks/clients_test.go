package networks

import (
	"net/netip"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/iscsi"
	"lunar/netft/network"
)

func TestRoleNoneCarriesNoISCSI(t *testing.T) {
	for role, closed := range map[string]bool{api.RoleNone: true, api.RoleClient: false, api.RoleCluster: false} {
		view := network.Group(dualStack(), nil)
		name := view.Settings[1].Name
		settings, err := changeSetting(view, name, api.SetNetwork{Role: &role})
		if err != nil {
			t.Fatal(err)
		}
		view = network.Group(dualStack(), settings)
		if w, _ := view.Find(name); roleName(&w) != role {
			t.Errorf("the role %s is shown as %s", role, roleName(&w))
		}
		svc := &Service{deps: Deps{Advertised: []string{"10.0.2.1:3260"}}}
		svc.topology.Store(&Topology{View: view})
		if svc.servesHostsAt(netip.MustParseAddr("10.0.2.1")) == closed ||
			!svc.servesHostsAt(netip.MustParseAddr("10.0.1.1")) {
			t.Errorf("role %s: logins are accepted at the wrong addresses", role)
		}
		if published := svc.PortalAddresses(); (len(published) == 0) != closed {
			t.Errorf("role %s: the node publishes %q", role, published)
		}
		listed := choosePortals(view, netip.MustParseAddr("10.0.1.1"),
			[]iscsi.Peer{{Address: "10.0.2.1:3260", Group: 1}},
			nodePortals{number: 1}, []nodePortals{{number: 2, published: []string{"10.0.2.2:3260"}}})
		if (len(listed) == 0) != closed {
			t.Errorf("role %s: discovery lists %v", role, listed)
		}
	}
}

func TestRoleNoneNamesConnectedHosts(t *testing.T) {
	view := network.Group(dualStack(), nil)
	all := api.Sessions{Sessions: []api.Session{
		{Node: "n2", Initiator: "iqn.i", Target: "iqn.t", Local: "10.0.2.2:3260"},
	}}
	apitest.WantRefusal(t, checkNoHosts(view.Networks, view.Settings[1].Name, all), api.Refused, "iqn.i", "--force")
	if err := checkNoHosts(view.Networks, view.Settings[0].Name, all); err != nil {
		t.Error(err)
	}
}
