package web

import (
	"crypto/subtle"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"
)

// csrfHeader carries the session's token in every mutating request.
const csrfHeader = "Lunar-CSRF"

// contentSecurityPolicy restricts pages to the console's files and forbids markup made from
// strings.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"manifest-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// writeLimit bounds one write to a browser that does not read.
const writeLimit = 30 * time.Second

// protect is the outermost middleware. It sets security headers and deadlines, and checks the
// request's host and origin.
func (c *Console) protect(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength != 0 { // the server reads the body of a refused request too
			_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyLimit))
		}
		h := w.Header()
		h.Set("Content-Security-Policy", contentSecurityPolicy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("X-Frame-Options", "DENY")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cross-Origin-Opener-Policy", "same-origin")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		h.Set("Permissions-Policy", "camera=(), geolocation=(), microphone=()")
		h.Set("Cache-Control", "no-store")
		if !c.o.Secure && !isLoopbackHost(r.Host) {
			c.refuseHost(w, r)
			return
		}
		if err := c.origin.Check(r); err != nil {
			c.refuseOrigin(w, r)
			return
		}
		rw := &deadlineWriter{ResponseWriter: w, control: http.NewResponseController(w)}
		next.ServeHTTP(rw, r)
	})
}

// isLoopbackHost reports whether a Host header names the loopback address. The check protects a
// console without TLS from DNS rebinding.
func isLoopbackHost(hostPort string) bool {
	h := hostPort
	if name, _, err := net.SplitHostPort(hostPort); err == nil {
		h = name
	}
	if h == "localhost" {
		return true
	}
	ip, err := netip.ParseAddr(strings.Trim(h, "[]"))
	return err == nil && ip.IsLoopback()
}

// deadlineWriter sets a deadline per write, so that long responses work and stalled ones time out.
type deadlineWriter struct {
	http.ResponseWriter
	control *http.ResponseController
}

// Write implements http.ResponseWriter.
func (b *deadlineWriter) Write(p []byte) (int, error) {
	_ = b.control.SetWriteDeadline(time.Now().Add(writeLimit)) // unsupported only in tests
	return b.ResponseWriter.Write(p)
}

// Unwrap lets http.ResponseController reach Flush.
func (b *deadlineWriter) Unwrap() http.ResponseWriter { return b.ResponseWriter }

// isMutating reports whether an HTTP method may change state.
func isMutating(method string) bool { return method != http.MethodGet && method != http.MethodHead }

func (s *browserSession) matchesCSRF(r *http.Request) bool {
	return subtle.ConstantTimeCompare([]byte(r.Header.Get(csrfHeader)), []byte(s.csrf)) == 1
}
