package web

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// TestAbortedRequestsKeepNobodySignedIn checks that aborting requests does not evade the user
// lookup.
func TestAbortedRequestsKeepNobodySignedIn(t *testing.T) {
	s := newSite(t, true)
	b := s.signIn("ada")
	b.do("GET", "/session", "")
	delete(s.users, "ada")
	s.now = s.now.Add(userCacheTTL)
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	r := httptest.NewRequestWithContext(gone, http.MethodGet, "/session", nil)
	r.Host = "localhost:9443"
	r.AddCookie(b.cookie)
	s.console.Handler().ServeHTTP(httptest.NewRecorder(), r)
	if w := b.do("GET", "/api/v1/version", ""); w.Code != http.StatusUnauthorized {
		t.Errorf("still signed in: %d", w.Code)
	}
}

// deadlineRecorder records the read deadline.
type deadlineRecorder struct {
	*httptest.ResponseRecorder
	read time.Time
}

func (d *deadlineRecorder) SetReadDeadline(at time.Time) error { d.read = at; return nil }

// TestRefusedBodiesHaveALimit checks the read deadline of refused requests, whose body the server
// still reads.
func TestRefusedBodiesHaveALimit(t *testing.T) {
	s := newSite(t, true)
	for _, path := range []string{"/api/x", "/api/v1/images", "/nothing"} {
		r := httptest.NewRequest(http.MethodPost, path, strings.NewReader("{}"))
		r.Host = "localhost:9443"
		w := &deadlineRecorder{ResponseRecorder: httptest.NewRecorder()}
		s.console.Handler().ServeHTTP(w, r)
		if w.Code < 400 || w.read.IsZero() || time.Until(w.read) > bodyLimit {
			t.Errorf("%s: %d, until %v", path, w.Code, w.read)
		}
	}
}

// TestBackupsOfBrowsers checks that a browser can begin no attached backup and open no port.
func TestBackupsOfBrowsers(t *testing.T) {
	s := newSite(t, true)
	b := s.signIn("ada")
	for body, want := range map[string]int{
		`{"volume":"v","snapshot":"monday"}`:  http.StatusOK,
		`{"volume":"v","attached":true}`:      http.StatusBadRequest,
		`{"volume":"v","Attached":true}`:      http.StatusBadRequest,
		`{"volume":"v","listen":"0.0.0.0:1"}`: http.StatusBadRequest,
		`[]`:                                  http.StatusBadRequest,
	} {
		s.reached = nil
		if w := b.do("POST", "/api/v1/backups", body, csrfHeader, b.CSRF); w.Code != want || (len(s.reached) == 1) != (want == http.StatusOK) {
			t.Errorf("%s: %d, reached %v", body, w.Code, s.reached)
		}
	}
}
