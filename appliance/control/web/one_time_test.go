package web

import (
	"context"
	"net/http"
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
