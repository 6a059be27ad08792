package webconsole

import (
	"errors"
	"testing"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/control/web"
	"lunar/appliance/control/web/totp"
)

func TestWrongCodesLockTheAccount(t *testing.T) {
	var state records.WebTOTP
	secret := totp.NewSecret()
	now := time.Unix(2e9, 0)
	try := func(wrong int, wait time.Duration, want error) {
		t.Helper()
		for range wrong {
			_ = useCode(&state, secret, "wrong", now)
		}
		now = now.Add(wait)
		if err := useCode(&state, secret, totp.Code(secret, totp.Step(now)), now); !errors.Is(err, want) {
			t.Fatalf("%v, want %v", err, want)
		}
	}
	try(maxWrongCodes-1, 0, nil)
	try(maxWrongCodes, codeLockout-time.Second, web.ErrCodesLocked)
	try(0, time.Second, nil)
}
