package agent

import (
	"context"
	"net"
	"net/http"
	"time"

	"lunar/appliance/api"
)

const (
	maxRequests   = 64               // that are handled at once
	headerTimeout = 30 * time.Second // of a request
	stopTimeout   = 20 * time.Second // for the requests in progress when the agent stops
)

// Serve answers the operations of mux until ctx ends.
func Serve(ctx context.Context, listener net.Listener, mux *http.ServeMux) error {
	slots := make(chan struct{}, maxRequests)
	bounded := func(w http.ResponseWriter, r *http.Request) {
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
			mux.ServeHTTP(w, r)
		default:
			refuse(w, api.Errorf(api.TooMany, "the machine agent is already handling %d requests", maxRequests))
		}
	}
	server := &http.Server{Handler: http.HandlerFunc(bounded), ReadHeaderTimeout: headerTimeout}
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(listener) }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}
	stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	return server.Shutdown(stopping)
}
