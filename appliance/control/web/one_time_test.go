package web

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"lunar/appliance/api"
)

type countedGuesses struct {
	OneTimePasswords
	count int
}

func (g *countedGuesses) Redeem(context.Context, string, string, string) error {
	g.count++
	return api.Errorf(api.Forbidden, "wrong")
}

func TestOneTimePasswordIsRateLimited(t *testing.T) {
	s, guesses := newSite(t, true), &countedGuesses{}
	o := s.console.o
	o.OneTime = guesses
	s.console, _ = New(o)
	status := 0
	for range addressBurst + 1 {
		status = s.do("POST", "/session/one-time", `{"oneTime":"0"}`).Code
	}
	if status != http.StatusTooManyRequests || guesses.count != addressBurst {
		t.Errorf("status %d after %d guesses", status, guesses.count)
	}
}

func TestOneTimeLimitIsPerAddress(t *testing.T) {
	s, guesses := newSite(t, true), &countedGuesses{}
	s.console.o.OneTime = guesses
	for i := range 2 * userBurst {
		r := httptest.NewRequest(http.MethodPost, "/session/one-time", strings.NewReader(`{"oneTime":"0"}`))
		r.RemoteAddr = fmt.Sprintf("192.0.2.%d:1", i+1)
		s.console.redeemOneTime(httptest.NewRecorder(), r)
	}
	if guesses.count != 2*userBurst {
		t.Errorf("only %d addresses could try", guesses.count)
	}
}
