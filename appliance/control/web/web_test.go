package web

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"lunar/appliance/api"
	"lunar/appliance/control/server/servertest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const password = "correct horse battery"

// cheapHash returns the test password's hash with minimal Argon2 parameters.
var cheapHash = sync.OnceValue(func() string { return hashWithCost(password, 1, 64) })

// testSite is a console in front of a fake control API that records the requests.
type testSite struct {
	t       *testing.T
	console *Console
	now     time.Time
	reached []string
	bodies  []string
	last    *http.Request
	block   chan struct{} // calls wait for it, unless nil

	mu    sync.Mutex // guards what follows, and reached
	users map[string]User
	err   error
}

func newSite(t *testing.T, secure bool) *testSite {
	t.Helper()
	s := &testSite{t: t, now: time.Unix(1e9, 0), users: map[string]User{
		"ada": {Name: "ada", Role: api.WebAdmin, Hash: cheapHash(), Version: "1"},
		"bob": {Name: "bob", Role: api.WebReadOnly, Hash: cheapHash(), Version: "1"},
	}}
	var err error
	s.console, err = New(Options{API: http.HandlerFunc(s.call), Routes: servertest.Routes(t), Users: s, Secure: secure,
		Node: "n1", Log: slog.New(slog.DiscardHandler), Now: func() time.Time { return s.now }})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func (s *testSite) WebUser(ctx context.Context, name string) (User, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ctx.Err() != nil {
		return User{}, ctx.Err()
	}
	if s.err != nil {
		return User{}, s.err
	}
	u, ok := s.users[name]
	if !ok {
		return User{}, ErrNoUser
	}
	return u, nil
}

func (s *testSite) call(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	s.mu.Lock()
	s.reached = append(s.reached, r.Method+" "+r.URL.EscapedPath())
	s.bodies = append(s.bodies, string(body))
	s.last = r
	s.mu.Unlock()
	if s.block != nil {
		<-s.block
	}
	w.WriteHeader(http.StatusOK)
}

// testBrowser keeps a session's cookie and CSRF token.
type testBrowser struct {
	*testSite
	cookie *http.Cookie
	SessionInfo
}

func (s *testSite) do(method, path, body string, header ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	r.Host = "localhost:9443"
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	s.console.Handler().ServeHTTP(w, r)
	return w
}

func (s *testSite) signIn(user string) *testBrowser {
	s.t.Helper()
	w := s.do("POST", "/session", `{"user":"`+user+`","password":"`+password+`"}`)
	b := &testBrowser{testSite: s}
	if w.Code != http.StatusOK || json.Unmarshal(w.Body.Bytes(), &b.SessionInfo) != nil {
		s.t.Fatalf("sign-in: %d %s", w.Code, w.Body)
	}
	b.cookie = w.Result().Cookies()[0]
	return b
}

func (b *testBrowser) do(method, path, body string, header ...string) *httptest.ResponseRecorder {
	return b.testSite.do(method, path, body, append([]string{"Cookie", b.cookie.Name + "=" + b.cookie.Value}, header...)...)
}

var wildcard = regexp.MustCompile(`\{[^}]*\}`)

// TestCalls checks that every allowed route needs a session, and that a change also needs the
// token, the same origin and the admin role. Accepted requests reach the control API unchanged.
func TestCalls(t *testing.T) {
	s := newSite(t, true)
	ada, bob := s.signIn("ada"), s.signIn("bob")
	for _, one := range allowedRoutes(servertest.Routes(t)) {
		method, path := splitPattern(one.pattern)
		path = wildcard.ReplaceAllString(path, "a%2Fb")
		write := isMutating(method)
		admin := write || path == "/v1/disks" || path == "/v1/settings" || path == "/v1/alerts/channels" || strings.HasPrefix(path, "/v1/web")
		admin = admin || path == "/v1/tokens" || path == "/v1/endpoint" || path == "/v1/audit"
		admin = admin || path == "/v1/backup-folders" || path == "/v1/backup-points/listing"
		admin = admin || strings.HasPrefix(path, "/v1/downloads/") || path == "/v1/support-bundle"
		admin = admin || path == "/v1/backup-destinations" || path == "/v1/backup-mappings"
		admin = admin || path == "/v1/nodes/a%2Fb/disks" || path == "/v1/volumes/a%2Fb/settings"
		t.Run(one.pattern, func(t *testing.T) {
			if admin != (one.role == api.WebAdmin) {
				t.Errorf("%s is for %s", method, one.role)
			}
			tries := []struct {
				name string
				w    *httptest.ResponseRecorder
				want int
			}{
				{"nobody", s.do(method, apiPrefix+path, "{}"), http.StatusUnauthorized},
				{"a cookie that never was", s.do(method, apiPrefix+path, "{}", "Cookie", "__Host-lunar=x"), http.StatusUnauthorized},
				{"without a token", ada.do(method, apiPrefix+path, "{}"), forWrite(write, http.StatusForbidden)},
				{"with another's token", ada.do(method, apiPrefix+path, "{}", csrfHeader, bob.CSRF), forWrite(write, http.StatusForbidden)},
				{"from another site", ada.do(method, apiPrefix+path, "{}", csrfHeader, ada.CSRF, "Sec-Fetch-Site", "cross-site"), forWrite(write, http.StatusForbidden)},
				{"who may look", bob.do(method, apiPrefix+path, "{}", csrfHeader, bob.CSRF), forWrite(admin, http.StatusForbidden)},
			}
			for _, try := range tries {
				if try.w.Code != try.want {
					t.Errorf("%s: %d, want %d: %s", try.name, try.w.Code, try.want, try.w.Body)
				}
			}
			s.reached, s.bodies = nil, nil
			if w := ada.do(method, apiPrefix+path+"?q=1", `{"x":1}`, csrfHeader, ada.CSRF); w.Code != http.StatusOK {
				t.Fatalf("%d %s", w.Code, w.Body)
			}
			if len(s.reached) != 1 || s.reached[0] != method+" "+path || s.bodies[0] != `{"x":1}` || s.last.URL.RawQuery != "q=1" {
				t.Errorf("the control API got %q %q %q", s.reached, s.bodies, s.last.URL)
			}
			if s.last.Header.Get("Cookie") != "" || s.last.Header.Get(csrfHeader) != "" {
				t.Errorf("the control API got the browser's secrets: %v", s.last.Header)
			}
		})
	}
}

func forWrite(write bool, status int) int {
	if write {
		return status
	}
	return http.StatusOK
}

// TestNoOtherCall checks that only allowedRoutes reach the control API.
func TestNoOtherCall(t *testing.T) {
	s := newSite(t, true)
	ada := s.signIn("ada")
	for _, path := range []string{
		"GET /api/v1/cluster/save", "POST /api/v1/cluster/leave", "PUT /api/v1/images/v/p/hook",
		"POST /api/v1/transfers", "GET /v1/volumes", "GET /api/v1/volumes/../cluster/save", "GET /api//v1/volumes", "GET /api/",
		"GET /api/v1/web/one-time-password", "POST /api/v1/web/one-time-password",
	} {
		method, path := splitPattern(path)
		if w := ada.do(method, path, "{}", csrfHeader, ada.CSRF); w.Code < 300 {
			t.Errorf("%s %s: %d", method, path, w.Code)
		}
	}
	if len(s.reached) > 0 {
		t.Errorf("the control API got %q", s.reached)
	}
}

func TestSignIn(t *testing.T) {
	s := newSite(t, true)
	for _, c := range []struct {
		body string
		want int
	}{
		{`{"user":"ada","password":"wrong"}`, http.StatusUnauthorized},
		{`{"user":"eve","password":"` + password + `"}`, http.StatusUnauthorized},
		{`{"user":"","password":""}`, http.StatusBadRequest},
		{`{"user":"ada"`, http.StatusBadRequest},
		{`{"user":"ada","password":"` + strings.Repeat("x", MaxPassword+1) + `"}`, http.StatusBadRequest},
		{`{"user":"ada","password":"` + password + `","role":"admin"}`, http.StatusBadRequest},
		{strings.Repeat("x", maxSignIn+1), http.StatusBadRequest},
	} {
		w := s.do("POST", "/session", c.body)
		if w.Code != c.want || len(w.Result().Cookies()) > 0 {
			t.Errorf("%.60s: %d, want %d", c.body, w.Code, c.want)
		}
	}
	w := s.do("POST", "/session", `{"user":"ada","password":"`+password+`"}`)
	k := w.Result().Cookies()[0]
	if k.Name != "__Host-lunar" || !k.Secure || !k.HttpOnly || k.SameSite != http.SameSiteStrictMode || k.Path != "/" || k.Domain != "" {
		t.Errorf("cookie %v", k)
	}
	if w := s.do("POST", "/session", `{}`, "Sec-Fetch-Site", "cross-site"); w.Code != http.StatusForbidden {
		t.Errorf("from another site: %d", w.Code)
	}
	s.err = errors.New("no database")
	if w := s.do("POST", "/session", `{"user":"ada","password":"`+password+`"}`); w.Code != http.StatusServiceUnavailable {
		t.Errorf("without the database: %d", w.Code)
	}
}

// TestSignInIsSlow checks the rate limits per address and per user.
func TestSignInIsSlow(t *testing.T) {
	a := newSignInLimiter(time.Now)
	now := time.Unix(1e9, 0)
	a.now = func() time.Time { return now }
	n := 0
	for ; n < 1000; n++ {
		if _, ok := a.allow("192.0.2.1:5", "u"); !ok {
			break
		}
	}
	if n != addressBurst {
		t.Errorf("%d tries of one address", n)
	}
	if _, ok := a.allow("192.0.2.2:5", "u"); !ok {
		t.Error("another address must wait too")
	}
	now = now.Add(addressEvery)
	if _, ok := a.allow("192.0.2.1:6", "u"); !ok {
		t.Error("it waited in vain")
	}
	for n = 0; n < 1000; n++ {
		if _, ok := a.allow(netAddress(n), "v"); !ok {
			break
		}
	}
	if n != userBurst {
		t.Errorf("%d tries of one user", n)
	}
	for n = range 3 * maxLimiterEntries {
		a.allow(netAddress(n), netAddress(n))
	}
	if len(a.all) > maxLimiterEntries {
		t.Errorf("%d are remembered", len(a.all))
	}
	if ClientKey("[2001:db8::1]:5") != ClientKey("[2001:db8::ffff:2]:6") || ClientKey("[2001:db8:0:1::1]:5") == ClientKey("[2001:db8::1]:5") || ClientKey("[::ffff:192.0.2.1]:5") != ClientKey("192.0.2.1:6") {
		t.Error("machines are not told apart")
	}
}

func netAddress(n int) string {
	return "10.0." + string(rune('a'+n/256)) + "." + string(rune('0'+n%256))
}

func TestTooManySignIns(t *testing.T) {
	s := newSite(t, true)
	for range addressBurst {
		s.do("POST", "/session", `{"user":"ada","password":"wrong"}`)
	}
	w := s.do("POST", "/session", `{"user":"ada","password":"`+password+`"}`)
	if w.Code != http.StatusTooManyRequests || w.Header().Get("Retry-After") != "6" {
		t.Errorf("%d %v", w.Code, w.Header())
	}
}

func TestSessionEnds(t *testing.T) {
	s := newSite(t, true)
	ends := []struct {
		name string
		do   func(*testBrowser)
	}{
		{"signed out", func(b *testBrowser) { b.do("DELETE", "/session", "", csrfHeader, b.CSRF) }},
		{"idle", func(*testBrowser) { s.now = s.now.Add(idleLimit + time.Second) }},
		{"idle although the page asks", func(b *testBrowser) {
			for range 4 {
				s.now = s.now.Add(idleLimit/3 + time.Second)
				b.do("GET", "/session", "", unattendedHeader, "1")
			}
		}},
		{"old", func(b *testBrowser) {
			for range int(ageLimit/idleLimit)*2 + 2 {
				s.now = s.now.Add(idleLimit / 2)
				b.do("GET", "/session", "")
			}
		}},
		{"another password", func(*testBrowser) {
			s.change("ada", User{Name: "ada", Role: api.WebAdmin, Hash: cheapHash(), Version: "2"})
		}},
		{"removed", func(*testBrowser) { delete(s.users, "ada"); s.now = s.now.Add(userCacheTTL) }},
	}
	for _, e := range ends {
		b := s.signIn("ada")
		if w := b.do("GET", "/session", ""); w.Code != http.StatusOK {
			t.Fatalf("%s: %d before", e.name, w.Code)
		}
		e.do(b)
		if w := b.do("GET", "/api/v1/version", ""); w.Code != http.StatusUnauthorized {
			t.Errorf("%s: %d", e.name, w.Code)
		}
	}
}

func (s *testSite) change(name string, u User) {
	s.users[name] = u
	s.now = s.now.Add(userCacheTTL)
}

// TestSessionOutlivesDatabase checks that users stay signed in while the database is unavailable.
func TestSessionOutlivesDatabase(t *testing.T) {
	s := newSite(t, true)
	b := s.signIn("ada")
	b.do("GET", "/session", "")
	s.err = errors.New("no database")
	s.now = s.now.Add(time.Minute)
	if w := b.do("GET", "/session", ""); w.Code != http.StatusOK {
		t.Errorf("%d", w.Code)
	}
	if w := b.do("DELETE", "/session", ""); w.Code != http.StatusForbidden {
		t.Errorf("sign-out without a token: %d", w.Code)
	}
}

func TestSessionsAreBounded(t *testing.T) {
	s := newSessionStore(time.Now)
	first, _ := s.begin(User{Name: "ada"})
	for range maxUserSessions {
		s.begin(User{Name: "ada"})
	}
	if s.find(first, true) != nil || s.count() != maxUserSessions {
		t.Errorf("%d of one user", s.count())
	}
	for i := range 2 * maxSessions {
		s.begin(User{Name: netAddress(i)})
	}
	if s.count() > maxSessions {
		t.Errorf("%d sessions", s.count())
	}
}

func TestCallsAreBounded(t *testing.T) {
	s := newSite(t, true)
	s.block = make(chan struct{})
	b := s.signIn("ada")
	var all sync.WaitGroup
	statuses := make(chan int, 2*maxCalls)
	for range maxStreams + 2 {
		all.Go(func() { statuses <- b.do("GET", "/api/v1/log?follow=true", "").Code })
	}
	for range 2 {
		if code := <-statuses; code != http.StatusTooManyRequests {
			t.Errorf("%d", code)
		}
	}
	close(s.block)
	all.Wait()
	if w := b.do("GET", "/api/v1/log?follow=true", ""); w.Code != http.StatusOK {
		t.Errorf("afterwards: %d", w.Code)
	}
}

// TestLoopback checks that a console without TLS refuses host names open to DNS rebinding.
func TestLoopback(t *testing.T) {
	s := newSite(t, false)
	for name, want := range map[string]int{
		"localhost:9443": 200, "127.0.0.1:9443": 200, "[::1]:9443": 200, "127.0.0.1": 200, "evil.example:9443": 421, "192.0.2.1:9443": 421, "": 421,
	} {
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.Host = name
		w := httptest.NewRecorder()
		s.console.Handler().ServeHTTP(w, r)
		if w.Code != want {
			t.Errorf("%q: %d", name, w.Code)
		}
	}
	if k := s.signIn("ada").cookie; k.Secure || !k.HttpOnly {
		t.Errorf("cookie %v", k)
	}
}

func TestHeaders(t *testing.T) {
	s := newSite(t, true)
	for _, path := range []string{"/", "/session", "/api/v1/version", "/nothing", "/app.js"} {
		w := s.do("GET", path, "")
		if w.Header().Get("Content-Security-Policy") != contentSecurityPolicy || w.Header().Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("%s: %v", path, w.Header())
		}
	}
	for _, weak := range []string{"unsafe", "*", "http:", "data:"} {
		if strings.Contains(contentSecurityPolicy, weak) {
			t.Errorf("the policy has %s", weak)
		}
	}
}

var (
	inline    = regexp.MustCompile(`(?i)<script(?:[^>]*)>[^<]|<style|\sstyle=|\son[a-z]+=|javascript:`)
	reference = regexp.MustCompile(`(?:src|href|from|import)[= (]*["'](\.{0,2}/[^"'#]*)["']`)
	foreign   = regexp.MustCompile(`https?://(?:[^w]|w[^w])`)
	markup    = regexp.MustCompile(`innerHTML|outerHTML|insertAdjacentHTML|document\.write|\beval\(|new Function`)
)

// TestFiles checks that the assets obey the content security policy and refer to existing files.
func TestFiles(t *testing.T) {
	all, err := loadFiles()
	if err != nil {
		t.Fatal(err)
	}
	for name, f := range all {
		if m := foreign.Find(f.data); m != nil {
			t.Errorf("%s: loads from elsewhere: %s", name, m)
		}
		if m := markup.Find(f.data); m != nil {
			t.Errorf("%s: makes markup from text: %s", name, m)
		}
		if strings.HasSuffix(name, ".html") && inline.Match(f.data) {
			t.Errorf("%s: %s", name, inline.Find(f.data))
		}
		for _, r := range reference.FindAllSubmatch(f.data, -1) {
			file := string(r[1])
			if strings.HasPrefix(file, ".") {
				file = path.Join(path.Dir(name), file)
			}
			if _, ok := all[file]; !ok {
				t.Errorf("%s: there is no %s", name, file)
			}
		}
	}
	s := newSite(t, true)
	w := s.do("GET", "/", "")
	if w.Code != 200 || !bytes.Contains(w.Body.Bytes(), []byte("<!doctype html>")) || w.Header().Get("Content-Type") != "text/html; charset=utf-8" {
		t.Errorf("%d %s", w.Code, w.Body)
	}
	if again := s.do("GET", "/", "", "If-None-Match", w.Header().Get("ETag")); again.Code != http.StatusNotModified {
		t.Errorf("again: %d", again.Code)
	}
	if w := s.do("POST", "/", ""); w.Code != http.StatusMethodNotAllowed {
		t.Errorf("POST: %d", w.Code)
	}
}

func TestPassword(t *testing.T) {
	hash := Hash(password)
	if ok, err := Verify(hash, password); !ok || err != nil {
		t.Error(ok, err)
	}
	if ok, err := Verify(hash, password+"x"); ok || err != nil {
		t.Error(ok, err)
	}
	for _, bad := range []string{"", "x", "$argon2id$v=19$m=1$x$y", "$argon2i$v=19$m=32768,t=3,p=1$c2FsdA$aGFzaA",
		"$argon2id$v=19$m=4294967295,t=3,p=1$" + strings.Join(strings.Split(hash, "$")[4:], "$"),
		"$argon2id$v=19$m=32768,t=0,p=1$" + strings.Join(strings.Split(hash, "$")[4:], "$"),
		"$argon2id$v=19$m=32768,t=3,p=0$" + strings.Join(strings.Split(hash, "$")[4:], "$")} {
		if ok, err := Verify(bad, password); ok || err == nil {
			t.Errorf("%q: %v %v", bad, ok, err)
		}
	}
	if CheckPassword("short") == nil || CheckPassword(strings.Repeat("x", MaxPassword+1)) == nil || CheckPassword(password) != nil {
		t.Error("bounds")
	}
}
