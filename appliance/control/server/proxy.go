package server

import (
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/internal/clock"
)

// forbidBuffering asks a reverse proxy to pass a response on as it comes. nginx would hold the first
// lines of a stream back, and spool a download to its disk.
func forbidBuffering(h http.Header) { h.Set("X-Accel-Buffering", "no") }

// maxSegments bounds the search of DecodedSlashHint, which grows with their square.
const maxSegments = 48

// DecodedSlashHint returns advice if a request that routes does not know would be known with some of
// its slashes as %2F, and otherwise "".
func DecodedSlashHint(routes *http.ServeMux, r *http.Request) string {
	parts := strings.Split(r.URL.EscapedPath(), "/")
	if len(parts) > maxSegments || strings.Contains(strings.ToUpper(r.URL.EscapedPath()), "%2F") {
		return ""
	}
	for from := 1; from < len(parts); from++ {
		for to := from + 2; to <= len(parts); to++ {
			joined := slices.Concat(parts[:from], []string{strings.Join(parts[from:to], "%2F")}, parts[to:])
			u := *r.URL
			u.RawPath = strings.Join(joined, "/")
			if _, pattern := routes.Handler(&http.Request{Method: r.Method, URL: &u}); strings.Contains(pattern, "{") {
				return "a slash in a name has to arrive as %2F; a reverse proxy may decode it, " +
					"as nginx does if proxy_pass ends with a slash"
			}
		}
	}
	return ""
}

// keepAliveInterval is shorter than the minute after which proxies close a silent response.
const keepAliveInterval = 20 * time.Second

// keepAlive sends a space now and then, which JSON ignores, until stop is called. Nothing else may
// write to the response meanwhile.
func (x *routeCall) keepAlive() (stop func()) {
	ctx, cancel := context.WithCancel(x.r.Context())
	var sending sync.WaitGroup
	sending.Go(func() {
		for clock.Sleep(ctx, keepAliveInterval) == nil {
			_, _ = io.WriteString(x.w, " ") // a failure ends the request's context
			_ = http.NewResponseController(x.w).Flush()
		}
	})
	return func() { cancel(); sending.Wait() }
}

// openTransfer responds with one line and then stays open, so that a caller's death ends the transfer.
func openTransfer(pattern string, open func(context.Context, api.Transfer, func(api.TransferPoint) error) error,
	request argument[api.Transfer],
) Route {
	return newRoute(pattern, jsonLines[api.TransferPoint](), request.inputs, func(x *routeCall) error {
		in := request.read(x)
		stop := func() {}
		defer func() { stop() }()
		return serveStream(x, func(send func(api.TransferPoint) error) error {
			return open(x.r.Context(), in, func(p api.TransferPoint) error {
				err := send(p)
				stop = x.keepAlive()
				return err
			})
		})
	}).calling(&open)
}
