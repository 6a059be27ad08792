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
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/store"
	"lunar/appliance/control/web/webconsole"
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
	admin.reauthenticate("204", "")
	admin.want("4.. .*not in a cluster", "POST /cluster/token", "{}")
	viewer.want("403", "POST /cluster/token", "{}")
	admin.want("204", "PUT /web/setup", `{"on":false}`)
	wantOff()
}

// runFor lets two nodes count browser setup down, as if they ran for that many hours.
func (b *testNode) runFor(hours int) {
	var first, second webconsole.Countdown
	start := time.Now()
	for hour := range hours + 1 {
		now := start.Add(time.Duration(hour) * time.Hour)
		must(b.t, b.daemon.webSetup.CountDown(b.t.Context(), &first, now))
		must(b.t, b.daemon.webSetup.CountDown(b.t.Context(), &second, now.AddDate(-9, 0, 0)))
	}
}

// wantBrowserSetup checks the permission, and what the status says about it; text is empty for off.
func (b *testNode) wantBrowserSetup(text string) {
	b.t.Helper()
	setup, err := b.client.BrowserSetup(b.t.Context())
	must(b.t, err)
	status, err := b.client.Status(b.t.Context())
	must(b.t, err)
	shown := fmt.Sprint(status.Problems)
	on := text != ""
	if setup.On != on || strings.Contains(shown, "browser setup") != on || !strings.Contains(shown, text) {
		b.t.Errorf("%+v with the problems %s; want %q", setup, shown, text)
	}
}

func TestBrowserSetupExpires(t *testing.T) {
	b, ctx := startNewAppliance(t), t.Context()
	b.runFor(7 * 24)
	b.wantBrowserSetup("a day after the first user")
	b.visitor().redeem("204", b.oneTimePassword(), "ada")
	b.runFor(20)
	b.restart()
	b.runFor(3)
	b.wantBrowserSetup("within 1 h")
	b.runFor(1)
	b.wantBrowserSetup("")

	on, err := store.PutOp(store.WebSetupKey, true) // as release 0.8 turns it on
	must(t, err)
	_, err = b.daemon.db.KV.Commit(ctx, nil, on)
	must(t, err)
	b.wantBrowserSetup("within 24 h")
	b.runFor(23)
	must(t, b.client.SetBrowserSetup(ctx, api.BrowserSetup{On: true}))
	b.runFor(23)
	b.wantBrowserSetup("within 1 h")
	b.runFor(1)
	b.wantBrowserSetup("")
}

func TestEndOfBrowserSetupRevokesItsJoinCodes(t *testing.T) {
	b, ctx := newTestNode(t).inCluster(), t.Context()
	b.config.Web.Address = "127.0.0.1:0"
	_, err := b.start().InitCluster(ctx)
	must(t, err)
	_, err = b.client.NewToken(ctx, api.NewToken{})
	must(t, err)
	admin := b.signInAs(api.WebAdmin)
	admin.reauthenticate("204", "")
	wantTokens := func(want int) {
		t.Helper()
		if all, _, err := store.List[struct{}](ctx, b.daemon.db.KV, store.TokenKeys); err != nil || len(all) != want {
			t.Errorf("%d valid join tokens, want %d: %v", len(all), want, err)
		}
	}
	for name, end := range map[string]func(){
		"off":    func() { admin.want("204", "PUT /web/setup", `{"on":false}`) },
		"expiry": func() { b.runFor(24) },
	} {
		must(t, b.client.SetBrowserSetup(ctx, api.BrowserSetup{On: true}))
		admin.want("200", "POST /cluster/token", `{"code":true}`)
		admin.want("200", "POST /cluster/token", "{}", name) // as a job
		wantTokens(3)
		end()
		wantTokens(1) // root's
		if _, err := b.daemon.db.NewBrowserToken(ctx, 0); err == nil {
			t.Error("a request that was admitted just before the end gets a token")
		}
	}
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
