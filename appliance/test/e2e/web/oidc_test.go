package web

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// TestOpenID signs in at npm's oidc-provider, which demands PKCE and is on another site than the
// console. Both use TLS.
func TestOpenID(t *testing.T) {
	ctx, l := openLab(t)
	const secret = "a s3cret+of/the=client"
	address := labtest.FreeAddress(t)
	console, issuer := "https://"+strings.Replace(address, "127.0.0.1", proxyName, 1), "https://"+labtest.FreeAddress(t)
	cert, key := l.Path("cert.pem"), l.Path("key.pem")
	_, err := lab.Run(ctx, "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test",
		"-addext", "subjectAltName=IP:127.0.0.1", "-out", cert, "-keyout", key)
	labtest.Check(t, err)
	labtest.Check(t, os.WriteFile(l.Path("secret"), []byte(secret+"\r\n"), 0o600))
	node, err := l.Lunard(ctx, lab.Config{Name: "n1", Extra: fmt.Sprintf(`[web]
		address = %q
		cert_file = %q
		key_file = %q
		[oidc]
		issuer = %q
		issuer_ca_file = %q
		client_id = "lunar"
		client_secret_file = %q
		console_url = %q
		admin_groups = ["storage"]
		read_only_groups = ["helpdesk"]`, address, cert, key, issuer, cert, l.Path("secret"), console)})
	labtest.Check(t, err)
	_, err = node.CtlInput(ctx, password+"\n", "web", "user", "add", "operator")
	labtest.Check(t, err)

	p := startBrowser(t).open(console)
	p.startSingleSignOn()
	p.awaitText("connection refused")
	p.signIn("operator", password) // passwords work while the provider is down
	p.clickButtons("Sign out")

	provider, err := l.Start("node", os.Getenv("LUNAR_OIDC_PROVIDER"), issuer, console+"/oidc/callback", secret, cert, key)
	labtest.Check(t, err)
	labtest.Check(t, lab.Poll(pageLimit, func() error {
		if !strings.Contains(provider.Log(), "listening") {
			return errors.New(provider.Log())
		}
		return nil
	}))
	p.signInAtProvider("guests")
	p.awaitText("guests is in no group that may use this console")
	p.screenshotVariants("oidc-refused")

	p.signInAtProvider("helpdesk")
	p.clickButtons("Settings")
	p.awaitText("oidc:helpdesk (read-only)")
	p.waitFor("a refusal", "fetch('/api/v1/web/users').then((r) => r.status === 403)")
	p.clickButtons("Sign out")

	p.signInAtProvider("storage")
	p.clickButtons("Settings")
	p.awaitText("oidc.issuer")
	p.waitFor("no secret and no password", "!"+hasText("s3cret")+" && !"+hasText("Change password"))
	p.screenshotVariants("oidc-settings")
	p.clickButtons("Remove …", "Remove")
	var link string
	p.waitFor("the link", button("Confirm in a new tab"))
	labtest.Check(t, p.eval(button("Confirm in a new tab")+".href", &link))
	other := p.open(link) // the provider asks although the browser has a session there
	other.typeInto("login", "storage")
	other.press("Enter")
	other.awaitText("Your identity is confirmed")
	p.bringToFront()
	p.clickButtons("Events")
	p.waitFor("the author", row("web.user-remove")+".innerText.includes('oidc:storage')")
	p.checkNoErrors()
}

// startSingleSignOn also ends the browser's session at the provider.
func (p *browserTab) startSingleSignOn() {
	p.t.Helper()
	p.waitFor("the link", button("Use single sign-on")+".focus() ?? true")
	p.do("Network.clearBrowserCookies", map[string]any{})
	p.press("Enter")
}

func (p *browserTab) signInAtProvider(user string) {
	p.t.Helper()
	p.startSingleSignOn()
	p.typeInto("login", user)
	p.press("Enter")
}
