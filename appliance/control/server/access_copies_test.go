package server

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"lunar/appliance/api"
)

// nodeWithTimeServers has one name server.
type nodeWithTimeServers struct {
	NodeNetworks
	ntp []string
}

func (n nodeWithTimeServers) NodeNetwork(context.Context, string) (api.NodeNetwork, error) {
	return api.NodeNetwork{Settings: api.NetworkSettings{NTP: n.ntp, DNS: []string{"192.0.2.53"}}}, nil
}

func TestTokenCannotChooseTheTimeSource(t *testing.T) {
	for _, test := range []struct {
		ntp, settings string
		allowed       bool
	}{
		{"", `"ntp":["192.0.2.9"]`, false},
		{"192.0.2.1", `"ntp":["192.0.2.1","192.0.2.9"]`, false},
		{"192.0.2.1", ``, false},
		{"192.0.2.1", `"ntp":["192.0.2.1"],"dns":["192.0.2.9"]`, true},
		{"time.example", `"ntp":["time.example"],"dns":["192.0.2.9"]`, false},
		{"time", `"ntp":["time"],"search":["example"]`, false},
		{"", `"interfaces":[{"name":"eno1","dns":["192.0.2.9"]}]`, false},
		{"", `"interfaces":[{"name":"eno1","mtu":9000,"dns":["192.0.2.53"]}]`, true},
	} {
		s := &Server{o: Options{NodeNetworks: nodeWithTimeServers{ntp: strings.Fields(test.ntp)}}}
		c := &checkedRequest{s: s, r: httptest.NewRequestWithContext(t.Context(), http.MethodPut, "/", nil)}
		c.setBody([]byte(`{"settings":{` + test.settings + `}}`))
		err := withBody(changedNetworkOptions)(c)
		if test.allowed && err != nil || !test.allowed && api.CodeOf(err) != api.Forbidden {
			t.Errorf("%s with the time servers %q: %v", test.settings, test.ntp, err)
		}
	}
}
