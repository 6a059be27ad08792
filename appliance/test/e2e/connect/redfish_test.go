package connect

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/sanlab"
)

// TestRedfishDevice gives a volume its first fencing method. The BMC is a mock.
func TestRedfishDevice(t *testing.T) {
	s := newSite(t, lab.ClusterConfig{Nodes: 1})
	s.StartAgentsWithUUIDs()
	var furtherSystems atomic.Int32
	var role atomic.Value
	role.Store("ReadOnly")
	bmc := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			t.Errorf("a test has sent %s %s", r.Method, r.URL)
		}
		if _, password, _ := r.BasicAuth(); password != sanlab.BMCPassword {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		const system = `{"@odata.id": "/redfish/v1/Systems/1"}`
		fmt.Fprint(w, map[string]string{
			"/redfish/v1/Systems": `{"Members": [` + system +
				strings.Repeat(","+system, int(furtherSystems.Load())) + `]}`,
			"/redfish/v1/Systems/1": `{"PowerState": "On", "UUID": "` + sanlab.UUID(0) + `",
				"Actions": {"#ComputerSystem.Reset": {"target": "/reset"}}}`,
			"/redfish/v1/AccountService": `{"Accounts": {"@odata.id": "/accounts"}}`,
			"/accounts":                  `{"Members": [{"@odata.id": "/accounts/1"}]}`,
			"/accounts/1":                fmt.Sprintf(`{"UserName": "admin", "RoleId": %q}`, role.Load()),
		}[r.URL.Path])
	}))
	bmc.Listener.Close()
	var err error
	bmc.Listener, err = net.Listen("tcp", s.Network.Address(254).String()+":0")
	s.must(err)
	bmc.StartTLS()
	defer bmc.Close()

	s.ctl(true, "", "volume add --name Volume1 --format xfs "+s.Nodes[0].Path.Path)
	set := "node fence-device set n1 --type redfish --user admin --address " + bmc.URL
	s.ctl(false, sanlab.BMCPassword, set+" --force", "lacks the privilege to power off")
	role.Store("Custom")
	s.ctl(false, sanlab.BMCPassword, set, "does not show whether the user has the privilege", "--force")
	role.Store("Operator")
	s.ctl(false, "wrong", set, "rejected the user or password")
	furtherSystems.Store(1)
	s.ctl(false, sanlab.BMCPassword, set, "controls 2 systems")
	furtherSystems.Store(0)
	s.awaitMethod("")
	s.ctl(true, sanlab.BMCPassword, set, "matches the node", api.Fingerprint(bmc.Certificate()))
	s.awaitMethod("agent")
	s.ctl(true, "", "--json node fence-device list", `"verified"`, `"fingerprint"`)

	role.Store("ReadOnly")
	s.ctl(false, "", "node fence-device test n1", "lacks the privilege to power off")
	if all, err := s.Nodes[0].API.FenceDevices(s.Ctx); err != nil || all[0].Verified || all[0].Insecure {
		t.Errorf("%+v, %v", all, err)
	}
}
