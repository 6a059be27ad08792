package server

import (
	"context"
	"log/slog"
	"net/http"

	"lunar/appliance/api"
)

// Waiting returns the control API of a node that has no cluster database yet. It calls leave for a
// forced leave, and refuses every other call with the error that reason returns.
func Waiting(reason func() error, leave func(context.Context) error, log *slog.Logger) http.Handler {
	s := &Server{o: Options{Log: log}, mux: http.NewServeMux()}
	forced := action1("POST /v1/cluster/leave", func(ctx context.Context, in api.Leave) error {
		if !in.Force {
			return reason()
		}
		return leave(ctx)
	}, body[api.Leave]())
	s.mux.HandleFunc(forced.Pattern, func(w http.ResponseWriter, r *http.Request) {
		if err := forced.serve(&routeCall{w: w, r: r}); err != nil {
			s.sendError(w, r, err)
		}
	})
	s.mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) { s.sendError(w, r, reason()) })
	return Recorded(s.mux)
}
