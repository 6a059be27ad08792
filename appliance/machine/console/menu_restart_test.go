package console

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"lunar/appliance/api"
)

// TestMenuAsksBeforeAnOutage restarts a node that cannot be spared. A script stands in for systemctl.
func TestMenuAsksBeforeAnOutage(t *testing.T) {
	m, dir := testMachine(t), t.TempDir()
	m.Slots.Cmdline = "lunar.slot=a"
	calls := filepath.Join(dir, "calls")
	must(t, os.WriteFile(filepath.Join(dir, "systemctl"), []byte("#!/bin/sh\necho \"$@\" >>"+calls+"\n"), 0o700))
	t.Setenv("PATH", dir)
	outages := []string{"n3 is down"}
	var forced atomic.Bool
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var answer any = api.Cluster{ID: "c", Node: "n1", Nodes: []api.Node{{Name: "n1"}, {Name: "n2"}}}
		switch r.URL.RequestURI() {
		case "/v1/nodes/n1":
			answer = api.NodeDetail{Outages: outages}
		case "/v1/nodes/n1/drain":
			w.WriteHeader(api.Refused.Status())
			answer = api.NotSpare("n1", outages)
		case "/v1/nodes/n1/drain?force=true":
			forced.Store(true)
			answer = api.Drained{}
		}
		_ = json.NewEncoder(w).Encode(answer)
	}))
	must(t, server.Listener.Close())
	var err error
	server.Listener, err = net.Listen("unix", filepath.Join(dir, "s"))
	must(t, err)
	server.Start()
	defer server.Close()
	m.Client = api.NewClient(filepath.Join(dir, "s"))
	defer m.Client.Close()

	p := newPty(t)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- Run(ctx, m, p.side, p.side) }()
	p.expect("Keys: m menu", "m")
	for _, answer := range []string{"7 yes", "p yes", "r yes", "r force"} {
		p.expect("Which option?", answer[:1])
		if answer[0] != '7' {
			p.expect("Type yes", "yes\r")
		}
		p.expect("node n1 cannot be stopped without an outage: n3 is down", "")
		p.expect("Type force", answer[2:]+"\r")
		if answer[2:] == "yes" {
			p.expect("Nothing was changed", "m")
		}
	}
	p.expect("Done.", "")
	cancel()
	must(t, <-ended)
	if text, err := os.ReadFile(calls); string(text) != "reboot\n" || !forced.Load() {
		t.Errorf("systemctl got %q (%v); the drain was forced: %v", text, err, forced.Load())
	}
}
