package web

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/control/server"
	"lunar/internal/clock"
)

// apiPrefix is the path under which browsers reach the control API.
const apiPrefix = "/api"

// unattendedHeader marks a page's background requests, which do not reset the idle timer.
const unattendedHeader = "Lunar-Unattended"

// streamLimit bounds a stream, so that a session that has expired stops receiving it. Pages reconnect.
const streamLimit = 5 * time.Minute

func splitPattern(pattern string) (method, path string) {
	method, path, _ = strings.Cut(pattern, " ")
	return method, path
}

// forward returns a handler that authorizes a request and passes it to the control API.
func (c *Console) forward(route allowedRoute) http.HandlerFunc {
	next := http.StripPrefix(apiPrefix, c.o.API)
	return func(w http.ResponseWriter, r *http.Request) {
		s, ok := c.requireSession(w, r)
		if !ok || !c.mayCall(w, r, s, route) {
			return
		}
		done, ok := c.sessions.admitCall(s, route.stream)
		if !ok {
			c.refuse(w, http.StatusTooManyRequests, api.Errorf(codeTooMany,
				"this session has too many calls in progress").
				WithHint("wait for them to finish, or close other windows"))
			return
		}
		defer done()
		inner, cancel, err := innerRequest(w, r, route)
		if err != nil {
			c.audit(r, s.user, api.Invalid)
			c.refuse(w, http.StatusBadRequest, api.Errorf(api.Invalid, "the request's body was not received: %v", err))
			return
		}
		defer cancel()
		if isMutating(r.Method) {
			c.o.Log.Info("web change", "user", s.user, "remote", r.RemoteAddr, "call", r.Method+" "+r.URL.Path)
		}
		inner = inner.WithContext(s.asAuthor(inner.Context())) //nolint:contextcheck // it is inner's own
		if c.isReauthenticated(r, s) {
			inner = inner.WithContext(server.Reauthenticated(inner.Context())) //nolint:contextcheck // likewise
		}
		if !isMutating(r.Method) || route.isUpload() {
			ctx, stop := c.whileSignedIn(inner.Context(), s)
			defer stop()
			inner = inner.WithContext(ctx) //nolint:contextcheck // likewise
		}
		next.ServeHTTP(w, inner)
	}
}

// recheckInterval is how often the session of a running stream, download or upload is checked again.
const recheckInterval = 500 * time.Millisecond

// whileSignedIn returns a context that ends when the user signs out, is removed or gets another password.
func (c *Console) whileSignedIn(ctx context.Context, s *browserSession) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	watch := time.AfterFunc(recheckInterval, func() {
		defer cancel()
		for !s.ended.Load() && (s.external() || c.users.unchanged(ctx, s, false)) {
			if clock.Sleep(ctx, recheckInterval) != nil {
				return
			}
		}
	})
	return ctx, func() { watch.Stop(); cancel() }
}

// asAuthor marks a call as a browser's, and names the session's user in its events.
func (s *browserSession) asAuthor(ctx context.Context) context.Context {
	if s.role != api.WebAdmin {
		ctx = server.AsConsoleViewer(ctx)
	}
	return api.WithAuthor(server.FromConsole(ctx), s.user+authorSuffix)
}

func (c *Console) mayCall(w http.ResponseWriter, r *http.Request, s *browserSession, route allowedRoute) bool {
	if isMutating(r.Method) && !c.mayChange(w, r, s) {
		return false
	}
	if route.role == api.WebAdmin && s.role != api.WebAdmin {
		c.audit(r, s.user, api.Forbidden)
		c.refuse(w, http.StatusForbidden, api.Errorf(codeForbidden, "%s has read-only access", s.user).
			WithHint("sign in as an administrator"))
		return false
	}
	return true
}

// innerRequest returns a copy of r with a buffered body and without the browser's credentials.
func innerRequest(w http.ResponseWriter, r *http.Request, route allowedRoute) (*http.Request, context.CancelFunc, error) {
	if route.isUpload() {
		return uploadRequest(w, r), func() {}, nil
	}
	control := http.NewResponseController(w)
	_ = control.SetReadDeadline(time.Now().Add(bodyLimit))
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, api.MaxBody))
	if err != nil {
		return nil, nil, err
	}
	if err := control.SetReadDeadline(time.Time{}); err != nil && !errors.Is(err, http.ErrNotSupported) {
		return nil, nil, err
	}
	ctx, cancel := context.WithCancel(r.Context())
	if route.stream {
		cancel()
		ctx, cancel = context.WithTimeout(r.Context(), streamLimit)
	}
	if limit := bodyChecks[route.pattern]; limit != nil {
		if err := limit(body); err != nil {
			cancel()
			return nil, nil, err
		}
	}
	inner := r.Clone(ctx)
	inner.Header = http.Header{"Content-Type": r.Header["Content-Type"]}
	if keys := r.Header[api.IdempotencyHeader]; keys != nil {
		inner.Header[api.IdempotencyHeader] = keys
	}
	inner.Body, inner.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	return inner, cancel, nil
}
