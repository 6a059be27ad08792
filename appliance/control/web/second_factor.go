package web

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/control/web/totp"
)

// SecondFactors keeps the TOTP secrets of accounts. Enabling and resetting end the user's sessions.
type SecondFactors interface {
	EnableTOTP(ctx context.Context, user, secret, code string) error
	// UseTOTPCode accepts a code once in the whole cluster.
	UseTOTPCode(ctx context.Context, user, code string) error
	ResetWebTOTP(ctx context.Context, user string) error
}

// codeTOTP makes the sign-in page ask for a code.
const codeTOTP api.Code = "totp"

// The refusals of a code.
var (
	ErrWrongCode = api.Errorf(codeTOTP, "the authentication code is wrong or was already used").
			WithHint("wait for the next code, and check the clocks of the device and the node")
	ErrCodesLocked = api.Errorf(codeTOTP, "too many wrong authentication codes were entered").
			WithHint("try again in 5 minutes")
	errNoCode = api.Errorf(codeTOTP, "enter the code from your authenticator app").
			WithHint("if the device is lost, root can run `lunarctl web user reset-totp NAME`")
)

func (c *Console) registerSecondFactor(mux *http.ServeMux) {
	if c.o.SecondFactors != nil {
		mux.HandleFunc("GET /session/totp", c.proposeSecret)
		mux.HandleFunc("PUT /session/totp", c.changeSecondFactor)
		mux.HandleFunc("DELETE /session/totp", c.changeSecondFactor)
	}
}

func (c *Console) checkCode(ctx context.Context, user, code string) error {
	if code == "" || c.o.SecondFactors == nil {
		return errNoCode
	}
	return c.o.SecondFactors.UseTOTPCode(ctx, user, code)
}

// proposeSecret stores nothing. The page returns the secret with a code, which proves that the device has it.
func (c *Console) proposeSecret(w http.ResponseWriter, r *http.Request) {
	if _, ok := c.requireSession(w, r); ok {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(map[string]string{"secret": totp.NewSecret()}) // fails if the browser is gone
	}
}

// changeSecondFactor lets users of any role turn their own TOTP on or off. Both need the password and a code.
func (c *Console) changeSecondFactor(w http.ResponseWriter, r *http.Request) {
	s, ok := c.requireSession(w, r)
	if !ok || !c.mayChange(w, r, s) {
		return
	}
	if s.external() {
		c.refuse(w, http.StatusForbidden, api.Errorf(codeForbidden, "the OpenID provider manages your sign-in"))
		return
	}
	var in struct{ Password, Secret, Code string }
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyLimit))
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxSignIn)).Decode(&in); err != nil {
		c.refuse(w, http.StatusBadRequest, api.Errorf(api.Invalid, "give the password and a code"))
		return
	}
	if !c.confirmPassword(w, r, signInRequest{User: s.user, Password: in.Password}) {
		return
	}
	ctx := s.asAuthor(r.Context())
	var err error
	if r.Method == http.MethodPut {
		err = c.o.SecondFactors.EnableTOTP(ctx, s.user, in.Secret, in.Code)
	} else if err = c.checkCode(ctx, s.user, in.Code); err == nil {
		err = c.o.SecondFactors.ResetWebTOTP(ctx, s.user)
	}
	if err != nil {
		c.audit(r, s.user, api.CodeOf(err))
		c.refuseCode(w, http.StatusForbidden, err)
		return
	}
	c.audit(r, s.user, api.AuditOK)
	w.WriteHeader(http.StatusNoContent)
}

// refuseCode sends the refusal of a code with the given status, and any other error with its own status.
func (c *Console) refuseCode(w http.ResponseWriter, status int, err error) {
	refusal := api.Errorf(api.Failed, "%v", err)
	errors.As(err, &refusal)
	if refusal.Code != codeTOTP {
		status = refusal.Code.Status()
	}
	c.refuse(w, status, refusal)
}
