package web

import (
	"encoding/json"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"lunar/appliance/control/web/openid"
)

// confirmed reports whether a browser with these cookies counts as reauthenticated.
func (s *testSite) confirmed(cookies string) bool {
	var info SessionInfo
	json.Unmarshal(s.do("GET", "/session", "", "Cookie", cookies).Body.Bytes(), &info)
	return info.Reauthenticated
}

func TestReauthenticationBelongsToOneBrowser(t *testing.T) {
	s := newSite(t, true)
	ada, other := s.signIn("ada"), s.signIn("ada")
	session := "__Host-lunar=" + ada.cookie.Value + "; "
	if s.confirmed(session) {
		t.Error("a sign-in counts")
	}
	proof := cookiesOf(ada.do("POST", "/session/reauthenticate", `{"password":"`+password+`"}`, csrfHeader, ada.CSRF))
	if !s.confirmed(session + proof) {
		t.Error("the password does not count")
	}
	if s.confirmed(session) || s.confirmed(session+"__Host-lunar"+proofCookie+"=x") {
		t.Error("a copy of the session's cookie counts")
	}
	if s.confirmed("__Host-lunar=" + other.cookie.Value + "; " + proof) {
		t.Error("it counts for another session")
	}
	s.now = s.now.Add(proofLife)
	if s.confirmed(session + proof) {
		t.Error("it does not end")
	}
}

func TestWrongReauthenticationsLimitSignIns(t *testing.T) {
	s := newSite(t, true)
	ada := s.signIn("ada")
	for range addressBurst - 1 {
		w := ada.do("POST", "/session/reauthenticate", `{"password":"wrong"}`, csrfHeader, ada.CSRF)
		if w.Code != http.StatusForbidden || cookiesOf(w) != "" {
			t.Fatalf("%d %s", w.Code, w.Body)
		}
	}
	w := s.do("POST", "/session", `{"user":"ada","password":"`+password+`"}`)
	if w.Code != http.StatusTooManyRequests || s.console.SignInsFailed() != addressBurst {
		t.Errorf("status %d, %d failures", w.Code, s.console.SignInsFailed())
	}
}

func TestReauthenticationAtProvider(t *testing.T) {
	for want, change := range map[string]func(*oidcFlow){
		"is confirmed":        func(*oidcFlow) {},
		"an earlier sign-in":  func(f *oidcFlow) { f.claims["auth_time"] = 900 },
		"lacks the claim":     func(f *oidcFlow) { delete(f.claims, "auth_time") },
		"belongs to oidc:ada": func(f *oidcFlow) { f.claims["sub"] = "8" },
		"with the role admin": func(f *oidcFlow) { f.claims["groups"] = "staff" },
		"session has ended":   func(f *oidcFlow) { f.console.EndSessions() },
		"another window":      func(f *oidcFlow) { f.cookies = strings.Replace(f.cookies, "~", "~00", 1) },
	} {
		f := startFlow(t)
		f.finish()
		session := f.cookies
		w := f.do("GET", oidcStartPath+"?reauthenticate", "", "Cookie", session)
		page, _ := url.Parse(w.Header().Get("Location"))
		query := page.Query()
		if query.Get("prompt") != "login" || query.Get("max_age") != "0" {
			t.Fatalf("the provider is asked with %s", page)
		}
		f.cookies, f.challenge, f.callback["state"] = cookiesOf(w), query.Get("code_challenge"), query["state"]
		f.claims["nonce"], f.claims["iat"], f.claims["auth_time"] = query.Get("nonce"), 1000, 990
		f.now = f.now.Add(20 * time.Second)
		change(f)
		w = f.do("GET", openid.CallbackPath+"?"+f.callback.Encode(), "", "Cookie", f.cookies)
		got := f.confirmed(session + cookiesOf(w))
		if !strings.Contains(w.Body.String(), want) || got != (want == "is confirmed") || f.console.Sessions() > 1 {
			t.Errorf("%s: confirmed %v, %d sessions: %s", want, got, f.console.Sessions(), w.Body)
		}
	}
}
