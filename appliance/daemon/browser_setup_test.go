package daemon

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/cookiejar"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

// visitor returns a browser that is not signed in to the console over TLS.
func (b *testNode) visitor() *consoleCaller {
	jar, err := cookiejar.New(nil)
	must(b.t, err)
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	return &consoleCaller{t: b.t, url: b.consoleURL(), client: &http.Client{Jar: jar, Transport: transport}}
}

func (c *consoleCaller) redeem(pattern, oneTime, user string) {
	c.t.Helper()
	body := fmt.Sprintf(`{"oneTime":%q,"user":%q,"password":"a long password"}`, oneTime, user)
	c.want(pattern, "POST /session/one-time", body)
}

func (b *testNode) oneTimePassword() string {
	p, err := b.client.OneTimePassword(b.t.Context())
	must(b.t, err)
	return p.Password
}

func startNewAppliance(t *testing.T) *testNode {
	b := newTestNode(t)
	b.config.Web.Address = "0.0.0.0:0"
	must(t, os.MkdirAll(b.config.StateDir, 0o700))
	must(t, os.WriteFile(filepath.Join(b.config.StateDir, "new-appliance"), nil, 0o600))
	b.start()
	return b
}

func TestOneTimePasswordWorksOnce(t *testing.T) {
	b := startNewAppliance(t)
	password := b.oneTimePassword()
	file := filepath.Join(b.config.StateDir, "web-one-time-password")
	unused, err := os.ReadFile(file)
	must(t, err)
	b.restart()
	c := b.visitor()
	c.want(`200 .*"first":true`, "GET /session/one-time", "")
	c.redeem("403 .*is wrong", "", "ada")
	c.redeem("400 .*not a valid user name", password, "../ada")
	var browsers sync.WaitGroup
	for i := range 6 {
		pasted := "\ufeff " + strings.ToLower(password) + "\r\n"
		browsers.Go(func() { c.redeem("(204|4.. .*already been used)", pasted, fmt.Sprint("admin", i)) })
	}
	browsers.Wait()
	if kept, _ := os.ReadFile(file); strings.Contains(string(kept), password) {
		t.Error("the used password is still stored")
	}

	b.stop()
	must(t, os.WriteFile(file, unused, 0o600)) // the power failed right after the transaction
	b.start()
	c = b.visitor()
	c.redeem("4.. .*already been used", password, "eve")
	c.want(`200 .*"first":false`, "GET /session/one-time", "")
	users, err := b.client.WebUsers(t.Context())
	if err != nil || len(users) != 1 || users[0].Role != api.WebAdmin || b.oneTimePassword() != "" {
		t.Errorf("users %+v, %v; the screen shows %q", users, err, b.oneTimePassword())
	}
}

func TestOneTimePasswordResetsAnAdministrator(t *testing.T) {
	b, ctx := startNewAppliance(t), t.Context()
	first, c := b.oneTimePassword(), b.visitor()
	_, err := b.client.AddWebUser(ctx, api.AddWebUser{Name: "ada", Role: api.WebAdmin, Password: "long forgotten"})
	must(t, err)
	c.redeem("4.. .*invalidated by a new user", first, "eve")
	c.want("200", "POST /session", `{"user":"ada","password":"long forgotten"}`)
	p, err := b.client.IssueOneTimePassword(ctx)
	must(t, err)
	c.redeem("204", p.Password, "ada")
	c.want("401", "DELETE /session", "")
	must(t, json.Unmarshal(c.want("200", "POST /session", `{"user":"ada","password":"a long password"}`), c))
	c.want(`200 .*"on":true`, "GET /api/v1/web/setup", "")
	c.want("403 .*own HTTPS port", "PUT /api/v1/endpoint", `{"address":"127.0.0.1:0"}`)
}

func TestBrowserSetupNeedsRoot(t *testing.T) {
	b := newTestNode(t)
	b.config.Web.Address = "127.0.0.1:0"
	b.start()
	if b.oneTimePassword() != "" {
		t.Error("a node that is no new appliance has a one-time password")
	}
	admin, viewer := b.signInAs(api.WebAdmin), b.signInAs(api.WebReadOnly)
	wantOff := func() {
		admin.want("403 .*cannot turn browser setup on", "PUT /web/setup", `{"on":true}`)
		for _, call := range []string{
			"POST /cluster/token", "POST /cluster/join", "POST /cluster/init", "PUT /endpoint",
		} {
			admin.want("403 .*browser setup is off", call, "{}")
		}
	}
	wantOff()
	must(t, b.client.SetBrowserSetup(t.Context(), api.BrowserSetup{On: true}))
	admin.want("4.. .*not in a cluster", "POST /cluster/token", "{}")
	viewer.want("403", "POST /cluster/token", "{}")
	admin.want("204", "PUT /web/setup", `{"on":false}`)
	wantOff()
}

func TestAPIEnableSharesTheConsolePort(t *testing.T) {
	b, ctx := newTestNode(t), t.Context()
	b.start()
	_, port, _ := net.SplitHostPort(freePort(t))
	_, err := b.client.SetWeb(ctx, api.SetWeb{Address: "[::]:" + port})
	must(t, err)
	set := func(address string) error {
		_, err := b.client.SetEndpoint(ctx, api.SetEndpoint{Address: address})
		return err
	}
	wantAPI := func(pattern string) {
		t.Helper()
		b.visitor().want("200 <!doctype", "GET /", "")
		b.visitor().want(pattern, "GET /v1/version", "")
	}
	const on, off = "401 .*no token", "404"
	apitest.WantRefusal(t, set(port), api.Invalid, port)
	apitest.WantRefusal(t, set("127.0.0.1:"+port), api.Refused, "address already in use")
	wantAPI(off)
	must(t, set("0.0.0.0:"+port))
	wantAPI(on)
	apitest.WantRefusal(t, set(b.portal()), api.Refused, "address already in use")
	wantAPI(on)
	b.restart()
	wantAPI(on)
	must(t, set(""))
	wantAPI(off)

	b.config.API.Address = "0.0.0.0:" + port
	b.restart()
	wantAPI(on)
	apitest.WantRefusal(t, set(""), api.Refused, "api.address")
}
