package web

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// copyables returns the texts that the open dialog offers to copy.
func (p *browserTab) copyables() (texts []string) {
	p.t.Helper()
	const all = "[...document.querySelectorAll('dialog .copyable code')].map((c) => c.innerText)"
	p.waitFor("something to copy", all+".length")
	labtest.Check(p.t, p.eval(all, &texts))
	return texts
}

// callWith runs lunarctl with what the dialog of a new token has shown: its secret, server and fingerprint.
func (s *singleNode) callWith(shown []string, command string) error {
	file := s.lab.Path("token")
	labtest.Check(s.t, os.WriteFile(file, []byte(shown[0]), 0o600))
	argv := []string{filepath.Join(s.node.Bin, "lunarctl"), "--token-file", file, "--server", shown[1],
		"--fingerprint", shown[2]}
	_, err := lab.Run(s.ctx, append(argv, strings.Fields(command)...)...)
	return err
}

func (s *singleNode) expectDenied(shown []string, command, why string) {
	s.t.Helper()
	if err := s.callWith(shown, command); err == nil || !strings.Contains(err.Error(), why) {
		s.t.Errorf("%s: %v, want %q", command, err, why)
	}
}

func TestTokensAndAudit(t *testing.T) {
	s := newSingleNode(t, fmt.Sprintf("[api]\naddress = %q\n", labtest.FreeAddress(t)))
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+s.empty.Path+" --format xfs"))
	s.signIn("operator", password)
	s.clickButtons("Tokens", "New token …")
	s.typeInto("name", "deploy")
	s.choose("role", "operator")
	s.choose("scope", "some")
	s.clickButtons("Create")
	s.awaitText("Choose a volume")
	s.click(field("on Volume1"))
	s.screenshotVariants("token-new")
	s.declineConfirmation()
	s.clickButtons("Create")
	s.typeInto("session-password", "wrong")
	s.clickButtons("Confirm")
	s.awaitText("password is wrong")
	s.confirmIdentity(password)
	first := s.copyables()
	s.screenshotVariants("token-secret")
	s.clickButtons("Done")
	labtest.Check(t, s.callWith(first, "image create Volume1/by-token.img --size 1MiB"))
	s.expectDenied(first, "volume eject Volume1", "has the role operator")
	s.waitFor("its use, and no secret", hasText("from 127.0.0.1")+" && !document.body.innerHTML.includes('lunar_')")
	s.screenshotVariants("tokens-one")

	s.clickButtons("Renew …", "Renew")
	second := s.copyables()
	s.clickButtons("Done")
	s.expectDenied(first, "image list", "revoked")
	labtest.Check(t, s.callWith(second, "image list"))
	s.expectDenied(second, "status", "restricted to specific volumes")
	s.clickButtons("Revoke …", "Revoke")
	s.awaitText("There are no tokens")
	s.expectDenied(second, "image list", "revoked")

	s.readAudit()
	s.checkViewer()
	s.signOutOffline()
	s.signOutOfNewerSession()
	s.checkNoErrors()
}

// declineConfirmation submits the form and declines. That counts although another tab has confirmed meanwhile.
func (s *singleNode) declineConfirmation() {
	s.clickButtons("Create")
	s.awaitText("Confirm your identity")
	s.waitFor("a confirmation elsewhere", postScript("/session/reauthenticate", fmt.Sprintf("{password: %q}", password)))
	s.clickButtons("Do not confirm")
	s.awaitText("you did not confirm your identity")
	var jar struct {
		Cookies []struct{ Name, Domain, Path string }
	}
	labtest.Check(s.t, s.call(s.Session, "Network.getCookies", map[string]any{}, &jar))
	for _, c := range jar.Cookies {
		if strings.HasSuffix(c.Name, "-reauthenticated") {
			s.do("Network.deleteCookies", map[string]any{"name": c.Name, "domain": c.Domain, "path": c.Path})
		}
	}
}

// postScript returns an expression that makes a call as another tab would, and is true if the call succeeds.
func postScript(path, body string) string {
	return fmt.Sprintf(`fetch('/session').then((r) => r.json()).then(({csrf}) => fetch(%q, {method: 'POST',
		headers: {'Lunar-CSRF': csrf, 'Content-Type': 'application/json'}, body: JSON.stringify(%s)}))
		.then((r) => r.ok)`, path, body)
}

// onlyRows returns an expression: the log shows some rows, and all of them have a text.
func onlyRows(text string) string {
	return fmt.Sprintf("((all) => all.length && all.every((r) => r.innerText.includes(%q)))"+
		"([...document.querySelectorAll('.row')])", text)
}

func (s *singleNode) readAudit() {
	s.clickButtons("Audit log")
	s.waitFor("who revoked it", row("DELETE /v1/tokens/deploy")+".innerText.includes('operator console from')")
	s.waitFor("the token's work", row("image=Volume1/by-token.img")+".innerText.includes('token deploy')")
	s.screenshotVariants("audit-tokens")
	s.choose("via", "api")
	s.waitFor("the remote calls", onlyRows("api from"))
	s.choose("result", "failed")
	s.waitFor("the denied ones", row("forbidden")+" && !"+row("by-token.img"))
	s.choose("via", "socket")
	s.choose("result", "")
	labtest.Check(s.t, s.node.Script(s.ctx, "image create Volume1/later.img --size 1MiB"))
	s.waitFor("a new entry", row("later.img"))
}

// signOutOffline signs out during a network cut, and leaves the page before the network returns.
func (s *singleNode) signOutOffline() {
	cut := func(offline bool) {
		s.do("Network.emulateNetworkConditions", map[string]any{
			"offline": offline, "latency": 0, "downloadThroughput": -1, "uploadThroughput": -1,
		})
	}
	var console string
	labtest.Check(s.t, s.eval("location.origin", &console))
	s.do("Network.enable", map[string]any{})
	cut(true)
	s.clickButtons("Sign out")
	s.awaitText("ends the session there as soon as it can")
	s.do("Page.navigate", map[string]any{"url": "about:blank"})
	s.waitFor("the empty page", "location.href === 'about:blank'")
	cut(false)
	s.do("Page.navigate", map[string]any{"url": console})
	s.awaitText("Use a one-time password")
	s.waitFor("the end of the session", sessionHasEnded)
}

const sessionHasEnded = "fetch('/session').then((r) => r.status === 401)"

// signOutOfNewerSession signs out after another tab has replaced the session.
func (s *singleNode) signOutOfNewerSession() {
	s.signIn("operator", password)
	s.waitFor("a sign-in elsewhere", postScript("/session", fmt.Sprintf("{user: 'viewer', password: %q}", password)))
	s.clickButtons("Sign out")
	s.awaitText("Use a one-time password")
	s.waitFor("the end of the newer session", sessionHasEnded)
}

// checkViewer checks that a read-only user is offered none of these pages.
func (s *singleNode) checkViewer() {
	_, err := s.node.CtlInput(s.ctx, password+"\n", "web", "user", "add", "viewer")
	labtest.Check(s.t, err)
	s.clickButtons("Sign out")
	s.signIn("viewer", password)
	s.clickButtons("Help")
	for _, text := range []string{"Back up every night", "Restore an image", "/usr/share/doc/lunar"} {
		s.awaitText(text)
	}
	s.waitFor("no link to them", `!document.querySelector('[href="#/alerts"], [href="#/tokens"], [href="#/audit"]')`)
}
