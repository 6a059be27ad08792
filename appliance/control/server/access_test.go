package server

import (
	"crypto/rand"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"lunar/appliance/api"
)

// A route that names no role is refused, and so is an endless body of unannounced length.
func TestGuard(t *testing.T) {
	s := &Server{o: Options{Log: slog.New(slog.DiscardHandler), Audit: func(api.AuditEntry) {}}}
	ctx := api.WithToken(t.Context(), &api.AccessToken{Role: api.TokenAdmin})
	for role, want := range map[string]int{"": http.StatusForbidden, viewer: http.StatusRequestEntityTooLarge} {
		w := httptest.NewRecorder()
		route := Route{Pattern: "GET /v1/new"}.token(role)
		s.guard(route).ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, "/", rand.Reader))
		if w.Code != want {
			t.Errorf("role %q: %d, want %d", role, w.Code, want)
		}
	}
}

// The audit log names the image that the route works on, and no secret.
func FuzzAuditDetail(f *testing.F) {
	f.Add(`{"image":"V/a","Image":"V/b","image":null}`)
	f.Add(`{"İmage":"V/a","size":1e400,"images":[{}]`)
	f.Add(`{"image":"V/a","ımage":"V/b"}`)
	f.Fuzz(func(t *testing.T, body string) {
		var r api.CreateImage
		if got := auditedFields([]byte(body))["image"]; json.Unmarshal([]byte(body), &r) == nil && got != r.Image {
			t.Errorf("%q, want %q", got, r.Image)
		}
		withSecrets, _ := json.Marshal(map[string]any{"secret": body, "to": "rest:" + body, "name": map[string]string{"a": body}})
		if got := auditDetail(nil, withSecrets); strings.TrimPrefix(got, "to=…") != "" {
			t.Errorf("%q", got)
		}
	})
}

func TestRefusedTokenLearnsOfSessions(t *testing.T) {
	c := checkedRequest{r: httptest.NewRequest(http.MethodPost, "/", nil), token: &api.AccessToken{Role: admin}}
	for consoleRole, want := range map[string]bool{"": false, api.WebAdmin: true} {
		err := c.checkRole(accessRule{role: socketRole, consoleRole: consoleRole})
		if err == nil || strings.Contains(err.Error(), "POST /session") != want {
			t.Errorf("console role %q: %v", consoleRole, err)
		}
	}
}
