package daemon

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/control/web/totp"
)

// atRoot returns the same browser for calls outside the control API.
func (c *consoleCaller) atRoot() *consoleCaller {
	root := *c
	root.url = strings.TrimSuffix(c.url, "/api/v1")
	return &root
}

func (c *consoleCaller) reauthenticate(pattern, code string) {
	c.t.Helper()
	body := fmt.Sprintf(`{"password":"correct horse battery","code":%q}`, code)
	c.atRoot().want(pattern, "POST /session/reauthenticate", body)
}

func TestSessionAloneGrantsNoAccess(t *testing.T) {
	b, ctx := newTestNode(t), t.Context()
	b.config.Web.Address = "127.0.0.1:0"
	b.start()
	must(t, b.client.SetBrowserSetup(ctx, api.BrowserSetup{On: true}))
	admin := b.signInAs(api.WebAdmin)
	const asked, token = `403 .*"reauthenticate".*POST /session/reauthenticate`, `{"name":"kept","role":"admin"}`
	for _, call := range []string{
		"POST /web/users", "PUT /web/users/admin/password", "DELETE /web/users/admin", "POST /tokens",
		"POST /cluster/token", "POST /cluster/join", "POST /site-tokens", "POST /sites", "PATCH /sites/north",
	} {
		admin.want(asked, call, "{}")
	}
	admin.want(asked, "POST /tokens", token, "key")
	admin.reauthenticate("204", "")
	admin.want("20. .*lunar_", "POST /tokens", token, "key")
}

func TestReauthenticationNeedsSecondFactor(t *testing.T) {
	b, ctx := newTestNode(t), t.Context()
	b.config.Web.Address = "127.0.0.1:0"
	b.start()
	admin := b.signInAs(api.WebAdmin)
	secret, step := totp.NewSecret(), totp.Step(time.Now())
	must(t, b.daemon.parts.console.EnableTOTP(ctx, "admin", secret, totp.Code(secret, step)))
	must(t, b.daemon.db.UpdateWebUser(ctx, "admin", forgetUsedCodes))
	signIn := func(pattern, code string) []byte {
		body := fmt.Sprintf(`{"user":"admin","password":"correct horse battery","code":%q}`, code)
		return admin.atRoot().want(pattern, "POST /session", body)
	}
	must(t, json.Unmarshal(signIn("200", totp.Code(secret, step)), admin))

	admin.reauthenticate("403 .*enter the code", "")
	admin.atRoot().want("403 .*enter the code", "PUT /session/password",
		`{"current":"correct horse battery","password":"another password"}`)
	admin.reauthenticate("403 .*already used", totp.Code(secret, step))
	admin.want(`403 .*"reauthenticate"`, "POST /tokens", "{}")
	if u, err := b.daemon.db.WebUser(ctx, "admin"); err != nil || u.TOTP.Failures != 1 {
		t.Errorf("the wrong code does not count towards the lockout: %v", err)
	}
	admin.reauthenticate("204", totp.Code(secret, step+1))
	admin.want("20.", "POST /tokens", `{"name":"kept","role":"admin"}`)
}

func forgetUsedCodes(u *records.WebUser) error {
	u.TOTP.LastStep = 0
	return nil
}
