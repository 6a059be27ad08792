package web

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/control/web/openid"
)

const (
	// proofLife is how long a reauthentication lasts. It spans a few calls, because a TOTP code works only once.
	proofLife = 5 * time.Minute
	// proofCookie is the suffix of the cookie's name.
	proofCookie = "-reauthenticated"
	// providerSlack allows for the rounding of a provider's times.
	providerSlack = 5 * time.Second
)

// identityProof records a reauthentication. It is tied to a new cookie, so that somebody who has copied the session's
// cookie gains nothing when the session's owner reauthenticates. A sign-in is no reauthentication for the same reason.
type identityProof struct {
	key  sessionKey // of the cookie's value
	made time.Time
}

func (c *Console) grantProof(w http.ResponseWriter, r *http.Request, s *browserSession) {
	value := randomToken()
	s.proof.Store(&identityProof{key: keyOf(value), made: c.o.Now()})
	cookie := c.cookie(value, proofLife)
	cookie.Name += proofCookie
	http.SetCookie(w, cookie)
	c.audit(r, s.user, api.AuditOK)
}

func (c *Console) isReauthenticated(r *http.Request, s *browserSession) bool {
	proof := s.proof.Load()
	cookie, err := r.Cookie(c.cookieName() + proofCookie)
	return proof != nil && err == nil && proof.key == keyOf(cookie.Value) && c.o.Now().Sub(proof.made) < proofLife
}

// reauthenticate checks the password and the second factor of a session's user again.
func (c *Console) reauthenticate(w http.ResponseWriter, r *http.Request) {
	s, ok := c.requireSession(w, r)
	if !ok || !c.mayChange(w, r, s) {
		return
	}
	if s.external() {
		c.refuse(w, http.StatusForbidden, api.Errorf(codeForbidden, "the OpenID provider manages your sign-in").
			WithHint("open %s?%s in the browser", oidcStartPath, reauthenticateParameter))
		return
	}
	var in struct{ Password, Code string }
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxSignIn)).Decode(&in); err != nil {
		c.refuse(w, http.StatusBadRequest, api.Errorf(api.Invalid, "enter your password"))
		return
	}
	if c.confirmIdentity(w, r, s, in.Password, in.Code) {
		c.grantProof(w, r, s)
		w.WriteHeader(http.StatusNoContent)
	}
}

// confirmIdentity reports whether the password and any second factor are right, and answers the request if not. The
// limits of sign-ins apply.
func (c *Console) confirmIdentity(
	w http.ResponseWriter, r *http.Request, s *browserSession, password, code string,
) bool {
	if !c.confirmPassword(w, r, signInRequest{User: s.user, Password: password}) {
		return false
	}
	if !s.totp {
		return true
	}
	err := c.checkCode(r.Context(), s.user, code)
	if err != nil {
		c.failed.Add(1)
		c.audit(r, s.user, api.CodeOf(err))
		c.refuseCode(w, http.StatusForbidden, err)
	}
	return err == nil
}

// reauthenticateAtProvider ends an attempt that the session with the given key began. The browser comes from the
// provider's site without the session's cookie, and in a tab of its own, so the answer is a line of text.
func (c *Console) reauthenticateAtProvider(w http.ResponseWriter, r *http.Request, attempt, key string) {
	who, err := c.identify(r, attempt)
	var s *browserSession
	if err == nil {
		s, err = c.sessionConfirmedBy(who, attempt, key)
	}
	if err != nil {
		reason := fmt.Sprintf("%.400s", err)
		c.failed.Add(1)
		c.audit(r, "", api.Unauthorized)
		c.o.Log.Warn("web reauthentication refused", "remote", r.RemoteAddr, "error", reason)
		http.Error(w, "Your identity was not confirmed: "+reason, http.StatusForbidden)
		return
	}
	c.grantProof(w, r, s)
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	fmt.Fprintln(w, "Your identity is confirmed. Close this tab to continue.")
}

// sessionConfirmedBy returns the session with the key, if its user has signed in at the provider during the attempt.
func (c *Console) sessionConfirmedBy(who openid.Identity, attempt, key string) (*browserSession, error) {
	var s *browserSession
	if raw, err := hex.DecodeString(key); err == nil && len(raw) == len(sessionKey{}) {
		s = c.sessions.findByKey(sessionKey(raw), true)
	}
	switch {
	case s == nil:
		return nil, errors.New("the session has ended")
	case s.subject != who.Subject || s.role != who.Role:
		return nil, fmt.Errorf("the session belongs to %s with the role %s; sign in as that user", s.user, s.role)
	case who.SignInAge == nil:
		return nil, errors.New("the provider's ID token lacks the claim auth_time; add it there, or use a local user")
	case *who.SignInAge > c.attemptAge(attempt)+providerSlack:
		return nil, errors.New("the provider has reused an earlier sign-in; sign out there, and try again")
	}
	return s, nil
}
