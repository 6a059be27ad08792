package web

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"strconv"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/control/web/openid"
)

const (
	oidcStartPath = "/oidc/start"
	// reauthenticateParameter makes oidcStartPath confirm the present session instead of beginning one.
	reauthenticateParameter = "reauthenticate"
	// attemptLimit bounds the time that a user spends at the provider.
	attemptLimit = 10 * time.Minute
	// externalPrefix marks the provider's users. No account's name has a colon.
	externalPrefix = "oidc:"

	// Suffixes of the cookies' names.
	attemptCookie = "-attempt" // the start time, a random value and, to reauthenticate, a session's key
	refusalCookie = "-refusal" // why the last attempt failed

	sessionSeparator = "~" // precedes the session's key in attemptCookie
)

// signInOptions tells the sign-in page about OpenID Connect.
type signInOptions struct {
	URL     string `json:"url,omitempty"`     // starts a sign-in; empty: not configured
	Refusal string `json:"refusal,omitempty"` // of this browser's last attempt
}

func (c *Console) registerOIDC(mux *http.ServeMux) {
	mux.HandleFunc("GET /oidc", c.showSignInOptions)
	if c.o.OIDC != nil {
		mux.HandleFunc("GET "+oidcStartPath, c.startOIDC)
		mux.HandleFunc("GET "+openid.CallbackPath, c.finishOIDC)
	}
}

// setFlowCookie sets a cookie that the browser also sends when it returns from the provider's site.
func (c *Console) setFlowCookie(w http.ResponseWriter, suffix, value string, age time.Duration) {
	cookie := c.cookie(value, age)
	cookie.Name += suffix
	cookie.SameSite = http.SameSiteLaxMode
	cookie.Secure = cookie.Secure || strings.HasPrefix(c.o.OIDC.ConsoleURL(), "https:") // behind a proxy
	http.SetCookie(w, cookie)
}

// takeFlowCookie deletes a cookie and returns its value, or "".
func (c *Console) takeFlowCookie(w http.ResponseWriter, r *http.Request, suffix string) string {
	cookie, err := r.Cookie(c.cookieName() + suffix)
	if err != nil {
		return ""
	}
	c.setFlowCookie(w, suffix, "", 0)
	return cookie.Value
}

func (c *Console) showSignInOptions(w http.ResponseWriter, r *http.Request) {
	var out signInOptions
	if c.o.OIDC != nil {
		refusal, _ := base64.RawURLEncoding.DecodeString(c.takeFlowCookie(w, r, refusalCookie))
		out = signInOptions{URL: c.o.OIDC.ConsoleURL() + oidcStartPath, Refusal: string(refusal)}
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(out) // fails only if the browser has gone
}

// attemptOf derives an attempt's values from its cookie. That binds them to one browser, and leaves
// the node no table that strangers could fill.
func (c *Console) attemptOf(cookie string) openid.Attempt {
	derive := func(use string) string {
		mac := hmac.New(sha256.New, c.attemptKey)
		fmt.Fprint(mac, use, " ", cookie)
		return base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
	}
	return openid.Attempt{State: derive("state"), Nonce: derive("nonce"), Verifier: derive("verifier")}
}

func (c *Console) startOIDC(w http.ResponseWriter, r *http.Request) {
	if wait, ok := c.oidcStarts.allow(r.RemoteAddr, ClientKey(r.RemoteAddr)); !ok {
		c.refuseRateLimited(w, wait)
		return
	}
	cookie := fmt.Sprintf("%d.%s", c.o.Now().Unix(), randomToken())
	again := r.URL.Query().Has(reauthenticateParameter)
	if again {
		s, ok := c.requireSession(w, r)
		if !ok {
			return
		}
		cookie += fmt.Sprintf("%s%x", sessionSeparator, s.key)
	}
	attempt := c.attemptOf(cookie)
	attempt.Reauthenticate = again
	page, err := c.o.OIDC.SignInURL(r.Context(), attempt)
	if err != nil {
		c.refuseOIDC(w, r, err)
		return
	}
	c.setFlowCookie(w, attemptCookie, cookie, attemptLimit)
	http.Redirect(w, r, page, http.StatusSeeOther)
}

func (c *Console) finishOIDC(w http.ResponseWriter, r *http.Request) {
	if wait, ok := c.attempts.allow(r.RemoteAddr, externalPrefix+ClientKey(r.RemoteAddr)); !ok {
		c.failed.Add(1)
		c.refuseRateLimited(w, wait)
		return
	}
	attempt := c.takeFlowCookie(w, r, attemptCookie)
	if _, key, again := strings.Cut(attempt, sessionSeparator); again {
		c.reauthenticateAtProvider(w, r, attempt, key)
		return
	}
	who, err := c.identify(r, attempt)
	if err != nil {
		c.refuseOIDC(w, r, err)
		return
	}
	id, s := c.sessions.begin(User{Name: externalPrefix + who.Name, Role: who.Role, subject: who.Subject})
	c.o.Log.Info("web sign-in", "user", s.user, "subject", who.Subject, "role", s.role, "remote", r.RemoteAddr)
	c.audit(r, s.user, api.AuditOK)
	http.SetCookie(w, c.cookie(id, ageLimit))
	http.Redirect(w, r, "/", http.StatusSeeOther)
}

// attemptAge returns the time since the start of the attempt in cookie. A malformed cookie counts as expired.
func (c *Console) attemptAge(cookie string) time.Duration {
	seconds, _, _ := strings.Cut(cookie, ".")
	began, err := strconv.ParseInt(seconds, 10, 64)
	if err != nil {
		return math.MaxInt64
	}
	return c.o.Now().Sub(time.Unix(began, 0))
}

// identify checks that the provider's answer belongs to the attempt in cookie, and redeems it.
func (c *Console) identify(r *http.Request, cookie string) (openid.Identity, error) {
	attempt, query := c.attemptOf(cookie), r.URL.Query()
	if c.attemptAge(cookie) > attemptLimit || !hmac.Equal([]byte(query.Get("state")), []byte(attempt.State)) {
		return openid.Identity{}, errors.New("this sign-in has expired or began in another window; try again")
	}
	if query.Get("error") == "invalid_scope" {
		return openid.Identity{}, fmt.Errorf("the provider refuses a scope; set oidc.only_scopes = true, "+
			"and name in oidc.scopes those that this client has: invalid_scope %s", query.Get("error_description"))
	}
	if query.Has("error") {
		return openid.Identity{}, fmt.Errorf("the provider refused the sign-in: %s %s", query.Get("error"), query.Get("error_description"))
	}
	return c.o.OIDC.Identify(r.Context(), attempt, query.Get("code"))
}

// refuseOIDC sends the browser to the sign-in page. The reason travels in a cookie, so that no link
// can put words on that page.
func (c *Console) refuseOIDC(w http.ResponseWriter, r *http.Request, err error) {
	reason := fmt.Sprintf("%.400s", err)
	c.failed.Add(1)
	c.audit(r, "", api.Unauthorized)
	c.o.Log.Warn("web sign-in refused", "remote", r.RemoteAddr, "error", reason)
	c.setFlowCookie(w, refusalCookie, base64.RawURLEncoding.EncodeToString([]byte(reason)), attemptLimit)
	http.Redirect(w, r, "/", http.StatusSeeOther)
}

// external reports whether the session's user comes from the provider and has no account.
func (s *browserSession) external() bool { return strings.HasPrefix(s.user, externalPrefix) }
