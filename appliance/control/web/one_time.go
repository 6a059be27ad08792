package web

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"

	"lunar/appliance/api"
)

// OneTimePasswords creates or resets an administrator for the holder of the node's one-time password.
type OneTimePasswords interface {
	OneTimePassword(ctx context.Context) (api.OneTimePassword, error)
	// Redeem returns errors that may be shown to anybody.
	Redeem(ctx context.Context, oneTime, user, password string) error
}

func (c *Console) registerOneTime(mux *http.ServeMux) {
	if c.o.OneTime != nil {
		mux.HandleFunc("GET /session/one-time", c.showOneTime)
		mux.HandleFunc("POST /session/one-time", c.redeemOneTime)
	}
}

// showOneTime tells the sign-in page whether this is a new appliance that awaits its first administrator.
func (c *Console) showOneTime(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), lookupTimeout)
	defer cancel()
	p, err := c.o.OneTime.OneTimePassword(ctx)
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(struct { // fails if the browser is gone
		Node  string `json:"node"`
		First bool   `json:"first"`
	}{c.o.Node, err == nil && p.Password != "" && p.Expires.IsZero()})
}

func (c *Console) redeemOneTime(w http.ResponseWriter, r *http.Request) {
	var in struct{ OneTime, User, Password string }
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxSignIn)).Decode(&in); err != nil {
		c.refuse(w, http.StatusBadRequest,
			api.Errorf(api.Invalid, "enter the one-time password, a name and a new password"))
		return
	}
	// A limit across addresses would let anybody block the sign-in, and 60 random bits do not need it.
	if !c.attempts.allowAddress(r.RemoteAddr) {
		c.failed.Add(1)
		c.audit(r, "", api.TooMany)
		c.refuseRateLimited(w, addressEvery)
		return
	}
	if err := c.o.OneTime.Redeem(r.Context(), in.OneTime, in.User, in.Password); err != nil {
		refusal := api.Errorf(api.Failed, "%v", err)
		errors.As(err, &refusal)
		c.failed.Add(1)
		c.o.Log.Warn("one-time password refused", "remote", r.RemoteAddr, "code", refusal.Code)
		c.audit(r, "", refusal.Code)
		c.refuse(w, refusal.Code.Status(), refusal)
		return
	}
	c.audit(r, in.User, api.AuditOK)
	w.WriteHeader(http.StatusNoContent)
}
