package webconsole

import (
	"cmp"
	"context"
	"errors"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/control/web"
	"lunar/appliance/control/web/totp"
	"lunar/appliance/node/operation"
)

// After maxWrongCodes in a row, an account may try one code per codeLockout. The rate limit of sign-ins alone would
// let somebody who has the password guess a code within days.
const (
	maxWrongCodes = 5
	codeLockout   = 5 * time.Minute
)

func totpUse(user string) string { return "totp " + user }

// EnableTOTP implements web.SecondFactors.
func (w *Service) EnableTOTP(ctx context.Context, user, secret, code string) error {
	step, ok := totp.Match(secret, code, time.Now(), 0)
	if !ok {
		return web.ErrWrongCode
	}
	return w.changeTOTP(ctx, user, "on", func(u *records.WebUser) error {
		if u.HasTOTP() {
			return api.Errorf(api.Exists, "two-factor authentication is already on").WithHint("turn it off first")
		}
		u.SetTOTP(&records.WebTOTP{Sealed: w.deps.DB.Seal(members.Secret(secret), totpUse(user)), LastStep: step})
		return nil
	})
}

var errNoTOTP = errors.New("the account has no TOTP")

// ResetWebTOTP implements server.Web and web.SecondFactors.
func (w *Service) ResetWebTOTP(ctx context.Context, user string) error {
	return w.changeTOTP(ctx, user, "off", func(u *records.WebUser) error {
		if !u.HasTOTP() {
			return errNoTOTP
		}
		u.SetTOTP(nil)
		return nil
	})
}

func (w *Service) changeTOTP(ctx context.Context, user, state string, change func(*records.WebUser) error) error {
	switch err := w.deps.DB.UpdateWebUser(ctx, user, change); {
	case errors.Is(err, errNoTOTP):
		return nil
	case err != nil:
		return operation.APIError(err)
	}
	w.deps.Events.Record(ctx, records.Event{Kind: "web.user-totp",
		Text: "two-factor authentication was turned " + state + " for console user " + user})
	time.Sleep(web.UserChangeWait)
	return nil
}

// UseTOTPCode implements web.SecondFactors. The check and its record are one transaction, so two nodes cannot both
// accept a code.
func (w *Service) UseTOTPCode(ctx context.Context, user, code string) error {
	var refusal error
	err := w.deps.DB.UpdateWebUser(ctx, user, func(u *records.WebUser) error {
		state := cmp.Or(u.TOTP, &records.WebTOTP{})
		secret, err := w.deps.DB.Unseal(state.Sealed, totpUse(user))
		if err != nil {
			return api.Errorf(api.Refused, "the account's TOTP secret cannot be read").
				WithHint("run `lunarctl web user reset-totp %s` as root", user).WithReason(api.NeedsRoot)
		}
		refusal = useCode(state, string(secret), code, time.Now())
		return nil
	})
	return cmp.Or(operation.APIError(err), refusal)
}

func useCode(state *records.WebTOTP, secret, code string, now time.Time) error {
	if state.Failures >= maxWrongCodes && now.Sub(time.Unix(state.Failed, 0)).Abs() < codeLockout {
		return web.ErrCodesLocked
	}
	step, ok := totp.Match(secret, code, now, state.LastStep)
	if !ok {
		state.Failures++
		state.Failed = now.Unix()
		return web.ErrWrongCode
	}
	state.LastStep = step
	state.Failures = 0
	return nil
}
