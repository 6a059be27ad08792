package remote

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/config"
)

// oneToken accepts the secret "valid".
type oneToken struct{}

func (oneToken) Authenticate(ctx context.Context, secret, _ string, _ func() bool) (context.Context, error) {
	if secret != "valid" {
		return nil, api.Errorf(api.Unauthorized, "unknown")
	}
	return api.WithToken(ctx, &api.AccessToken{Name: "one"}), nil
}

func testHandler(t *testing.T, calls http.HandlerFunc) *tokenHandler {
	return newTokenHandler(t.Context(), &Deps{Tokens: oneToken{}, Audit: func(api.AuditEntry) {}, Config: config.API{RateLimit: 1000}}, calls)
}

// A client that never reads, or never sends, is dropped in both versions of HTTP.
func TestStalledClient(t *testing.T) {
	for _, http2 := range []bool{false, true} {
		for _, method := range []string{http.MethodGet, http.MethodPut} {
			ended := make(chan struct{})
			h := testHandler(t, func(w http.ResponseWriter, r *http.Request) {
				defer close(ended)
				_, err := io.Copy(io.Discard, r.Body)
				for chunk := make([]byte, 64<<10); err == nil; {
					_, err = w.Write(chunk)
				}
			})
			h.stall = 100 * time.Millisecond
			s := httptest.NewUnstartedServer(h)
			s.EnableHTTP2 = http2
			s.StartTLS()
			r, _ := http.NewRequestWithContext(t.Context(), method, s.URL, nil)
			r.Header.Set("Authorization", "Bearer valid")
			body, sender := io.Pipe()
			if method == http.MethodPut {
				r.Body = body
			}
			go s.Client().Do(r)
			select {
			case <-ended:
			case <-time.After(time.Minute):
				t.Fatalf("%s, HTTP/2 %t: the call goes on", method, http2)
			}
			sender.Close()
			s.Listener.Close()
		}
	}
}

func TestCallLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := testHandler(t, func(http.ResponseWriter, *http.Request) { time.Sleep(time.Second / 2) })
		want := func(status int, secret string) {
			w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/v1/images", nil)
			r.Header.Set("Authorization", "bearer "+secret)
			if h.ServeHTTP(w, r); w.Code != status {
				t.Errorf("%s: %d, want %d", secret, w.Code, status)
			}
		}
		for range failuresPerSecond * burstSeconds {
			want(http.StatusUnauthorized, "wrong")
		}
		want(http.StatusTooManyRequests, "wrong")
		for range maxTokenCalls { // from the same address
			go want(http.StatusOK, "valid")
		}
		synctest.Wait()
		want(http.StatusTooManyRequests, "valid")
		time.Sleep(time.Second)
		want(http.StatusOK, "valid")
	})
}

type countedConn struct {
	net.Conn
	host   byte
	closed bool
}

func (c *countedConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, c.host)} }
func (c *countedConn) Close() error         { c.closed = true; return nil }

func TestConnectionLimits(t *testing.T) {
	count := newConnectionCount()
	for host, want := range []int{512, 512, 512, 512, 0} {
		open := 0
		for range 600 {
			c := &countedConn{host: byte(host)}
			if count.track(c, http.StateNew); c.closed {
				count.track(c, http.StateClosed)
			} else {
				open++
			}
		}
		if open != want {
			t.Errorf("host %d has %d connections, want %d", host, open, want)
		}
	}
}
