package daemon

import (
	"net"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

func TestWebEnable(t *testing.T) {
	b, ctx := newRemoteNode(t), t.Context()
	b.start()
	set := func(address string) (api.Web, error) { return b.client.SetWeb(ctx, api.SetWeb{Address: address}) }
	first, err := set("0.0.0.0:0")
	if err != nil || first.Address == "" || first.Certificate == nil {
		t.Fatalf("%+v, %v", first, err)
	}
	_, err = set("9443")
	apitest.WantRefusal(t, err, api.Invalid, "9443")
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer taken.Close()
	_, err = set(taken.Addr().String())
	apitest.WantRefusal(t, err, api.Refused, "address already in use")
	b.consoleURL() // it is back
	b.restart()
	b.consoleURL()

	c := b.newCaller(api.CreateAPIToken{Name: "ops", Role: api.TokenAdmin})
	c.want("400 .*does not support the call", "GET /", "")
	_, err = set(b.config.API.Address)
	must(t, err)
	c.want("200 <!doctype", "GET /", "")
	_, err = set("")
	must(t, err)
	c.want("400 .*does not support the call", "GET /", "")
	if w, err := b.restart().Web(ctx); err != nil || w.Address != "" || w.TLS {
		t.Errorf("after a restart: %+v, %v", w, err)
	}

	b.config.Web.Address = "0.0.0.0:0"
	b.restart()
	_, err = set("")
	apitest.WantRefusal(t, err, api.Refused, "web.address")
}
