package web

import (
	"net/http"
	"slices"
	"testing"

	"lunar/appliance/api"
)

func TestOwnPassword(t *testing.T) {
	s := newSite(t, true)
	bob := s.signIn("bob")
	change := func(current, token string) int {
		body := `{"current":"` + current + `","password":"another password"}`
		return bob.do("PUT", "/session/password", body, csrfHeader, token).Code
	}
	if change("wrong", bob.CSRF) != http.StatusForbidden || change(password, "") != http.StatusForbidden {
		t.Error("it needs no current password, or no token")
	}
	if change(password, bob.CSRF) != http.StatusOK || !slices.Equal(s.reached, []string{"PUT /v1/web/users/bob/password"}) {
		t.Errorf("the control API got %q", s.reached)
	}
	for range addressBurst {
		change("wrong", bob.CSRF)
	}
	if got := change(password, bob.CSRF); got != http.StatusTooManyRequests {
		t.Errorf("after many tries: %d", got)
	}
}

func TestSignInRightAfterNewPassword(t *testing.T) {
	s := newSite(t, true)
	old := s.signIn("ada")
	old.do("GET", "/session", "")
	s.users["ada"] = User{Name: "ada", Role: api.WebAdmin, Hash: cheapHash(), Version: "2"}
	if got := s.signIn("ada").do("GET", "/session", "").Code; got != http.StatusOK {
		t.Errorf("the new session: %d", got)
	}
	if got := old.do("GET", "/session", "").Code; got != http.StatusUnauthorized {
		t.Errorf("the old session: %d", got)
	}
}
