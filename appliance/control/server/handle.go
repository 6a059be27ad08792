package server

import (
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"time"

	"lunar/appliance/api"
)

// reply sends a value as JSON.
func reply(w http.ResponseWriter, out any) error {
	w.Header().Set("Content-Type", mediaJSON)
	return encode(w, out)
}

func encode(w io.Writer, v any) error { return json.NewEncoder(w).Encode(v) }

// statusRecorder records the status of a response once it has begun.
type statusRecorder struct {
	http.ResponseWriter
	status int // 0: nothing sent yet
}

// WriteHeader implements http.ResponseWriter.
func (r *statusRecorder) WriteHeader(status int) {
	if r.status == 0 {
		r.status = status
	}
	r.ResponseWriter.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (r *statusRecorder) Write(p []byte) (int, error) {
	if r.status == 0 {
		r.status = http.StatusOK
	}
	return r.ResponseWriter.Write(p)
}

// Unwrap lets http.ResponseController reach Flush.
func (r *statusRecorder) Unwrap() http.ResponseWriter { return r.ResponseWriter }

// instrument returns a route's handler. It times and logs each call, and sends a call's error:
// as a trailer if the response has begun.
func (s *Server) instrument(rt Route) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		started := time.Now()
		rec := &statusRecorder{ResponseWriter: w}
		err := s.serveCall(&rt, rec, r)
		if err != nil && rec.status == 0 {
			s.sendError(rec, r, err)
		} else if err != nil {
			setErrorTrailer(w, err)
		}
		s.metrics.ObserveCall(rt.Pattern, rec.status, time.Since(started))
		s.o.Log.LogAttrs(r.Context(), logLevel(err), "api call", slog.String("call", rt.Pattern), slog.String("path", r.URL.Path),
			slog.Duration("took", time.Since(started)), slog.Any("error", err))
		if err != nil && rec.status == http.StatusOK && w.Header().Get("Content-Length") != "" {
			panic(http.ErrAbortHandler) // HTTP/2 would end the short body like a whole one
		}
	})
}

// setErrorTrailer keeps the trailer short, because clients limit it to a few kilobytes.
func setErrorTrailer(w http.ResponseWriter, err error) {
	e := asError(err)
	if text, err := json.Marshal(api.Errorf(e.Code, "%.300s", e.Message).WithReason(e.Reason)); err == nil {
		w.Header().Set(http.TrailerPrefix+api.ErrorTrailer, string(text))
	}
}

func logLevel(err error) slog.Level {
	if err != nil && api.CodeOf(err) == api.Failed {
		return slog.LevelWarn
	}
	return slog.LevelDebug
}

func (s *Server) sendError(w http.ResponseWriter, r *http.Request, err error) {
	e := asError(err)
	w.Header().Set("Content-Type", mediaJSON)
	w.WriteHeader(e.Code.Status())
	if err := encode(w, e); err != nil {
		s.o.Log.DebugContext(r.Context(), "api answer", "error", err)
	}
}

func (s *Server) unknownRoute(w http.ResponseWriter, r *http.Request) {
	hint := "check that lunarctl and lunard are the same version"
	if slash := DecodedSlashHint(s.mux, r); slash != "" {
		hint = slash + "; otherwise " + hint
	}
	s.sendError(w, r, api.Errorf(api.Invalid, "this node does not support the call %s %s", r.Method, r.URL.Path).
		WithHint("%s", hint))
}

func asError(err error) *api.Error {
	var e *api.Error
	if errors.As(err, &e) {
		return e
	}
	return api.Errorf(api.Failed, "%v", err)
}
