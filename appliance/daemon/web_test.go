package daemon

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/internal/eventually"
)

// TestWebConsole signs in to a running lunard over TLS, and checks the certificate against
// `lunarctl web status`.
func TestWebConsole(t *testing.T) {
	b := newTestNode(t)
	b.config.Web.Address = "0.0.0.0:0"
	client := b.start()
	ctx := t.Context()
	const password = "correct horse battery"
	_, err := client.AddWebUser(ctx, api.AddWebUser{Name: "ada", Role: api.WebAdmin, Password: password})
	must(t, err)
	_, err = client.AddWebUser(ctx, api.AddWebUser{Name: "ada", Role: api.WebAdmin, Password: password})
	apitest.WantRefusal(t, err, api.Exists)
	_, err = client.AddWebUser(ctx, api.AddWebUser{Name: "../x", Role: api.WebAdmin, Password: password})
	apitest.WantRefusal(t, err, api.Invalid, "not a valid user name")
	_, err = client.AddWebUser(ctx, api.AddWebUser{Name: "eve", Role: "root", Password: password})
	apitest.WantRefusal(t, err, api.Invalid, "not a valid role")
	apitest.WantRefusal(t, client.SetWebPassword(ctx, "ada", "short"), api.Invalid, "at least")
	apitest.WantRefusal(t, client.RemoveWebUser(ctx, "eve"), api.NotFound)

	at := b.consoleURL()
	var seen *x509.Certificate
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true,
		VerifyConnection: func(c tls.ConnectionState) error {
			seen = c.PeerCertificates[0]
			return nil
		}}}
	defer transport.CloseIdleConnections()
	browser := &http.Client{Transport: transport, Timeout: time.Minute}
	sign := func() (int, []*http.Cookie) {
		r, err := browser.Post(at+"/session", "application/json", strings.NewReader(`{"user":"ada","password":"`+password+`"}`))
		must(t, err)
		must(t, r.Body.Close())
		return r.StatusCode, r.Cookies()
	}
	status, cookies := sign()
	if status != http.StatusOK || len(cookies) != 1 {
		t.Fatalf("sign-in: %d %v", status, cookies)
	}
	if err := seen.VerifyHostname("127.0.0.1"); err != nil {
		t.Error(err)
	}
	get := func(path string) int {
		r, err := http.NewRequestWithContext(ctx, http.MethodGet, at+path, nil)
		must(t, err)
		r.AddCookie(cookies[0])
		resp, err := browser.Do(r)
		must(t, err)
		must(t, resp.Body.Close())
		return resp.StatusCode
	}
	if s := get("/api/v1/volumes"); s != http.StatusOK {
		t.Errorf("volumes: %d", s)
	}
	if s := get("/api/v1/cluster/save"); s != http.StatusNotFound {
		t.Errorf("the database: %d", s)
	}
	w, err := client.Web(ctx)
	must(t, err)
	if w.Sessions != 1 || w.Certificate == nil || w.Certificate.Subject != seen.Subject.CommonName {
		t.Errorf("status %+v", w)
	}
	must(t, client.RemoveWebUser(ctx, "ada"))
	if s, _ := sign(); s != http.StatusUnauthorized {
		t.Errorf("sign-in after the removal: %d", s)
	}
}

// consoleURL returns the console's URL on the loopback interface.
func (b *testNode) consoleURL() string {
	b.t.Helper()
	var w api.Web
	eventually.True(b.t, "the console serves", func() bool {
		var err error
		w, err = b.client.Web(b.t.Context())
		must(b.t, err)
		return w.Address != ""
	})
	_, port, err := net.SplitHostPort(w.Address)
	must(b.t, err)
	return "https://" + net.JoinHostPort("127.0.0.1", port)
}

// The console listens only if it is configured, and its failure to listen affects nothing else.
func TestWebConsoleIsOff(t *testing.T) {
	b := newTestNode(t)
	client := b.start()
	w, err := client.Web(t.Context())
	must(t, err)
	if w.Address != "" || w.TLS || !strings.Contains(w.Reason, "web.address") {
		t.Errorf("%+v", w)
	}
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	b.config.Web.Address = taken.Addr().String()
	client = b.restart()
	eventually.True(t, "the reason is told", func() bool {
		w, err = client.Web(t.Context())
		must(t, err)
		return strings.Contains(w.Reason, "address already in use")
	})
	must(t, taken.Close())
	eventually.True(t, "it is tried again", func() bool {
		w, err = client.Web(t.Context())
		must(t, err)
		return w.Address != "" && !w.TLS
	})
}
