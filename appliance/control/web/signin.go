package web

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"lunar/appliance/api"
)

// maxSignIn bounds the size of a sign-in's body. bodyLimit bounds the time to receive a body.
const (
	maxSignIn = 4 << 10
	bodyLimit = 10 * time.Second
)

// SessionInfo describes a session to its page.
type SessionInfo struct {
	User string `json:"user"`
	Role string `json:"role"`
	CSRF string `json:"csrf"` // mutating requests send it in the header Lunar-CSRF
	Node string `json:"node"`

	External bool `json:"external"` // signed in by OpenID Connect
	TOTP     bool `json:"totp"`     // signed in with a second factor

	Reauthenticated bool `json:"reauthenticated"` // this browser may now make the calls that need it
}

type signInRequest struct {
	User     string `json:"user"`
	Password string `json:"password"`
	Code     string `json:"code,omitempty"` // TOTP
}

// cookieName returns the session cookie's name. With the prefix __Host-, browsers let neither
// another host nor plain HTTP set it.
func (c *Console) cookieName() string {
	if c.o.Secure {
		return "__Host-lunar"
	}
	return "lunar"
}

func (c *Console) cookie(value string, age time.Duration) *http.Cookie {
	out := &http.Cookie{Name: c.cookieName(), Value: value, Path: "/", HttpOnly: true, Secure: c.o.Secure,
		SameSite: http.SameSiteStrictMode, MaxAge: int(age.Seconds())}
	if age == 0 {
		out.MaxAge = -1
	}
	return out
}

func (c *Console) signIn(w http.ResponseWriter, r *http.Request) {
	var in signInRequest
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyLimit))
	dec := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxSignIn))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&in); err != nil || in.User == "" || in.Password == "" || len(in.User) > maxName || len(in.Password) > MaxPassword {
		c.refuse(w, http.StatusBadRequest, api.Errorf(api.Invalid, "enter a name and a password"))
		return
	}
	if wait, ok := c.attempts.allow(r.RemoteAddr, in.User); !ok {
		c.failed.Add(1)
		c.audit(r, "", api.TooMany)
		c.refuseRateLimited(w, wait)
		return
	}
	asked := c.o.Now()
	u, err := c.authenticate(r.Context(), in)
	if err == nil && u.TOTP {
		err = c.checkCode(r.Context(), u.Name, in.Code)
	}
	if errors.Is(err, errNoCode) { // the first half of a normal sign-in
		c.refuseSignIn(w, err)
		return
	}
	if err != nil {
		c.failed.Add(1)
		// Only an account's name is logged: a password may have been typed in place of a name.
		c.o.Log.Warn("web sign-in refused", "user", u.Name, "remote", r.RemoteAddr, "error", err)
		c.audit(r, u.Name, api.Unauthorized)
		c.refuseSignIn(w, err)
		return
	}
	c.users.set(u.Name, cachedUser{version: u.Version, role: u.Role, asked: asked}) // the cache may be stale
	id, s := c.sessions.begin(u)
	c.o.Log.Info("web sign-in", "user", u.Name, "role", u.Role, "remote", r.RemoteAddr)
	c.audit(r, s.user, api.AuditOK)
	http.SetCookie(w, c.cookie(id, ageLimit))
	c.sendSession(w, r, s)
}

var (
	errPassword = errors.New("the name or the password is wrong")
	errHashers  = errors.New("too many sign-ins are in progress")
)

// authenticate verifies a user's password. It takes equally long for an unknown user.
func (c *Console) authenticate(ctx context.Context, in signInRequest) (User, error) {
	u, err := c.o.Users.WebUser(ctx, in.User)
	missing := errors.Is(err, ErrNoUser)
	if err != nil && !missing {
		return u, err
	}
	select {
	case c.hashers <- struct{}{}:
		defer func() { <-c.hashers }()
	case <-time.After(hasherWait):
		return u, errHashers
	case <-ctx.Done():
		return u, ctx.Err()
	}
	if missing {
		_, _ = Verify(c.dummyHash(), in.Password)
		return u, errPassword
	}
	ok, err := Verify(u.Hash, in.Password)
	if err == nil && !ok {
		err = errPassword
	}
	return u, err
}

func (c *Console) refuseSignIn(w http.ResponseWriter, err error) {
	switch {
	case errors.Is(err, errPassword):
		c.refuse(w, http.StatusUnauthorized, api.Errorf(codeSignIn, "%v", err).WithHint("an administrator can set a new password"))
	case api.CodeOf(err) == codeTOTP || api.CodeOf(err) == api.Refused:
		c.refuseCode(w, http.StatusUnauthorized, err)
	case errors.Is(err, errHashers):
		c.refuseRateLimited(w, hasherWait)
	default:
		c.refuse(w, http.StatusServiceUnavailable, api.Errorf(api.Unavailable, "sign-in is currently unavailable: %v",
			err).
			WithHint("sign in at another node, or see `lunarctl cluster status`"))
	}
}

func (c *Console) refuseRateLimited(w http.ResponseWriter, wait time.Duration) {
	w.Header().Set("Retry-After", fmt.Sprint(int(wait.Round(time.Second).Seconds())))
	c.refuse(w, http.StatusTooManyRequests, api.Errorf(codeTooMany, "too many attempts").
		WithHint("try again in %s", wait.Round(time.Second)))
}

func (c *Console) sendSession(w http.ResponseWriter, r *http.Request, s *browserSession) {
	w.Header().Set("Content-Type", "application/json")
	info := SessionInfo{User: s.user, Role: s.role, CSRF: s.csrf, Node: c.o.Node, External: s.external(), TOTP: s.totp}
	info.Reauthenticated = c.isReauthenticated(r, s)
	if err := json.NewEncoder(w).Encode(info); err != nil {
		c.o.Log.Debug("web answer", "error", err)
	}
}

// showSession returns the current session to a reloaded page.
func (c *Console) showSession(w http.ResponseWriter, r *http.Request) {
	if s, ok := c.requireSession(w, r); ok {
		c.sendSession(w, r, s)
	}
}

func (c *Console) signOut(w http.ResponseWriter, r *http.Request) {
	s, ok := c.requireSession(w, r)
	if !ok || !c.mayChange(w, r, s) {
		return
	}
	c.endSession(w, r)
	c.audit(r, s.user, api.AuditOK)
	w.WriteHeader(http.StatusNoContent)
}

// endSession ends a request's session and deletes its cookie.
func (c *Console) endSession(w http.ResponseWriter, r *http.Request) {
	if k, err := r.Cookie(c.cookieName()); err == nil {
		c.sessions.end(k.Value)
	}
	http.SetCookie(w, c.cookie("", 0))
}

// requireSession returns a request's session. If there is none, it refuses the request.
func (c *Console) requireSession(w http.ResponseWriter, r *http.Request) (*browserSession, bool) {
	var s *browserSession
	if k, err := r.Cookie(c.cookieName()); err == nil {
		s = c.sessions.find(k.Value, r.Header.Get(unattendedHeader) == "")
	}
	if s != nil && !s.external() && !c.users.unchanged(r.Context(), s, isMutating(r.Method)) {
		c.endSession(w, r)
		s = nil
	}
	if s == nil {
		c.refuse(w, http.StatusUnauthorized, api.Errorf(codeSignIn, "you are not signed in"))
	}
	return s, s != nil
}

func (c *Console) mayChange(w http.ResponseWriter, r *http.Request, s *browserSession) bool {
	if s.matchesCSRF(r) {
		return true
	}
	c.audit(r, s.user, api.Forbidden)
	c.refuse(w, http.StatusForbidden, api.Errorf(codeForbidden, "the request does not come from a page of this session").
		WithHint("reload the page"))
	return false
}
