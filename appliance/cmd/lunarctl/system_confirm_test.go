package main

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

func TestTrialContinuesIfTheFallbackIsTooOld(t *testing.T) {
	t.Setenv("PATH", t.TempDir()) // without systemctl
	routes := http.NewServeMux()
	routes.HandleFunc("GET /v1/version", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"version":"0.9~dev"}`)
	})
	socket := filepath.Join(t.TempDir(), "socket")
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	node := &httptest.Server{Listener: listener, Config: &http.Server{Handler: routes}}
	node.Start()
	defer node.Close()
	c := systemCommands{&cli{err: io.Discard, client: api.NewClient(socket)}}
	defer c.client.Close()
	err = c.endTrial(t.Context(), nil, "0.7~1", errors.New("the node no longer serves W"))
	apitest.WantRefusal(t, err, api.Refused, "the trial continues", "only to release 0.8")
}

func TestAwaitLunardQueriesOncePerPeriod(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	program := filepath.Join(dir, "systemctl")
	script := "#!/bin/sh\necho >>\"$0.calls\"\necho ActiveState=active\n"
	if err := os.WriteFile(program, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
	defer cancel()
	err := awaitLunard(ctx, func() bool { return true })
	if calls, _ := os.ReadFile(program + ".calls"); len(calls) > 1 || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("%d queries: %v", len(calls), err)
	}
}
