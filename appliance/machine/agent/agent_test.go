package agent

import (
	"context"
	"errors"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"lunar/appliance/api"
)

func startAgent(t *testing.T, mux *http.ServeMux) Client {
	t.Helper()
	socket := filepath.Join(t.TempDir(), "s")
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	stopped := make(chan error)
	go func() { stopped <- Serve(t.Context(), listener, mux) }()
	t.Cleanup(func() {
		if err := <-stopped; err != nil {
			t.Error(err)
		}
	})
	return Client{Socket: socket}
}

func TestResultsAndRefusals(t *testing.T) {
	type request struct{ Length int }
	const repeat Operation[request, string] = "repeat"
	mux := http.NewServeMux()
	repeat.Serve(mux, func(_ context.Context, r request) (string, error) {
		switch r.Length {
		case 0:
			return "", api.Errorf(api.NotFound, "no length").WithHint("name a length")
		case 1:
			return "", errors.New("too short")
		}
		return strings.Repeat("a", r.Length), nil
	})
	client := startAgent(t, mux)
	if got, err := repeat.Call(t.Context(), client, request{3}); got != "aaa" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
	for _, c := range []struct {
		client    Client
		operation Operation[any, string]
		in        any
		code      api.Code
		text      string
	}{
		{client, "repeat", request{0}, api.NotFound, "no length; name a length"},
		{client, "repeat", request{1}, api.Failed, "too short"},
		{client, "repeat", request{MaxResult}, api.Failed, "exceeds"},
		{client, "repeat", map[string]int{"Length": 2, "Width": 2}, api.Invalid, "Width"},
		{client, "other", nil, api.Unavailable, "does not support other"},
		{Client{}, "repeat", nil, api.Unavailable, "no machine agent"},
		{Client{Socket: client.Socket + "2"}, "repeat", nil, api.Unavailable, "does not answer"},
	} {
		_, err := c.operation.Call(t.Context(), c.client, c.in)
		if err == nil || api.CodeOf(err) != c.code || !strings.Contains(err.Error(), c.text) {
			t.Errorf("got %v (%s), want %q (%s)", err, api.CodeOf(err), c.text, c.code)
		}
	}
}

func TestRequestsAreBounded(t *testing.T) {
	const wait Operation[bool, bool] = "wait"
	entered := make(chan struct{})
	release := make(chan struct{})
	mux := http.NewServeMux()
	wait.Serve(mux, func(_ context.Context, block bool) (bool, error) {
		if block {
			entered <- struct{}{}
			<-release
		}
		return true, nil
	})
	client := startAgent(t, mux)
	var calls sync.WaitGroup
	for range maxRequests {
		calls.Go(func() {
			if _, err := wait.Call(t.Context(), client, true); err != nil {
				t.Error(err)
			}
		})
		<-entered
	}
	if _, err := wait.Call(t.Context(), client, false); api.CodeOf(err) != api.TooMany {
		t.Errorf("one request above the limit: %v", err)
	}
	close(release)
	calls.Wait()
	if _, err := wait.Call(t.Context(), client, false); err != nil {
		t.Error(err)
	}
}
