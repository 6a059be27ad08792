package web

import (
	"log/slog"
	"net/http"
	"strings"
	"testing"
)

func TestProxyRefusalNamesBothHosts(t *testing.T) {
	s := newSite(t, false)
	var log strings.Builder
	s.console.o.Log = slog.New(slog.NewTextHandler(&log, nil))
	for range 3 {
		w := s.do("POST", "/session", "{}", "Origin", "http://storage.example")
		for _, want := range []string{"storage.example", "localhost:9443", "reverse proxy"} {
			if w.Code != http.StatusForbidden || !strings.Contains(w.Body.String(), want) || !strings.Contains(log.String(), want) {
				t.Errorf("no %q in %d %s or in the log: %s", want, w.Code, w.Body, &log)
			}
		}
	}
	if n := strings.Count(log.String(), "\n"); n != 1 {
		t.Errorf("%d lines in the log", n)
	}
}
