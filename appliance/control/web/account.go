package web

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"

	"lunar/appliance/api"
	"lunar/appliance/control/server"
)

// changePassword lets users of any role change their own password. It requires the current one and
// the second factor, and counts as a sign-in attempt. The change ends all of the user's sessions.
func (c *Console) changePassword(w http.ResponseWriter, r *http.Request) {
	s, ok := c.requireSession(w, r)
	if !ok || !c.mayChange(w, r, s) {
		return
	}
	if s.external() {
		c.refuse(w, http.StatusForbidden, api.Errorf(codeForbidden, "the OpenID provider manages your password").
			WithHint("change it there"))
		return
	}
	var in struct{ Current, Password, Code string }
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxSignIn)).Decode(&in); err != nil {
		c.refuse(w, http.StatusBadRequest, api.Errorf(api.Invalid, "enter the current password and a new one"))
		return
	}
	if !c.confirmIdentity(w, r, s, in.Current, in.Code) {
		return
	}
	body, _ := json.Marshal(api.SetWebPassword{Password: in.Password}) // a string always encodes
	inner, err := http.NewRequestWithContext(server.Reauthenticated(s.asAuthor(r.Context())), http.MethodPut,
		"/v1/web/users/"+url.PathEscape(s.user)+"/password", bytes.NewReader(body))
	if err != nil {
		c.refuse(w, http.StatusInternalServerError, api.Errorf(api.Failed, "%v", err))
		return
	}
	inner.RemoteAddr = r.RemoteAddr
	c.o.API.ServeHTTP(w, inner)
}

// confirmPassword reports whether the password is right, and answers the request if it is not.
func (c *Console) confirmPassword(w http.ResponseWriter, r *http.Request, in signInRequest) bool {
	if wait, ok := c.attempts.allow(r.RemoteAddr, in.User); !ok {
		c.failed.Add(1)
		c.audit(r, in.User, api.TooMany)
		c.refuseRateLimited(w, wait)
		return false
	}
	_, err := c.authenticate(r.Context(), in)
	switch {
	case errors.Is(err, errPassword):
		c.failed.Add(1)
		c.audit(r, in.User, api.Forbidden)
		c.o.Log.Warn("web reauthentication refused", "user", in.User, "remote", r.RemoteAddr)
		c.refuse(w, http.StatusForbidden, api.Errorf(codeForbidden, "the current password is wrong"))
	case err != nil:
		c.refuseSignIn(w, err)
	}
	return err == nil
}
