package main

import (
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

func TestTrialContinuesIfTheFallbackCannotUseAVolume(t *testing.T) {
	t.Setenv("PATH", t.TempDir()) // without systemctl
	routes := http.NewServeMux()
	routes.HandleFunc("GET /v1/volumes", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `[{"name":"V","needsCopyBeforeWrite":true}]`)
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
	apitest.WantRefusal(t, err, api.Refused, "lunarctl snapshot convert V")
}
