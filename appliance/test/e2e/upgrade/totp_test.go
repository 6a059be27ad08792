package upgrade

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"testing"
	"time"

	"lunar/appliance/control/web/totp"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// consoleSession calls a console as a browser does.
type consoleSession struct {
	CSRF string

	t      *testing.T
	url    string
	client http.Client
}

func (s *consoleSession) expect(status int, method, path, body string) {
	s.t.Helper()
	labtest.Check(s.t, lab.Poll(time.Minute, func() error {
		request, err := http.NewRequest(method, s.url+path, strings.NewReader(body))
		labtest.Check(s.t, err)
		request.Close = true
		request.Header.Set("Content-Type", "application/json")
		request.Header.Set("Lunar-CSRF", s.CSRF)
		r, err := s.client.Do(request)
		if err != nil { // the console is starting
			return err
		}
		_ = json.NewDecoder(r.Body).Decode(s) // only a sign-in returns the token
		if r.StatusCode != status {
			s.t.Errorf("%s %s %s: %s, want %d", method, path, body, r.Status, status)
		}
		return r.Body.Close()
	}))
}

// Release 0.7 knows no TOTP. It must refuse an enrolled user, and still admit the other users.
func TestTOTPAfterARollback(t *testing.T) {
	const password = "correct horse battery"
	ctx, l := labtest.Open(t, testLimit)
	old := labtest.ReleaseDir(ctx, t, l, "612151b")
	address := labtest.FreeAddress(t)
	n, err := l.Lunard(ctx, lab.Config{Extra: fmt.Sprintf("[web]\naddress = %q\n", address)})
	labtest.Check(t, err)
	for _, user := range []string{"ada", "bob"} {
		_, err = n.CtlInput(ctx, password+"\n", "web", "user", "add", user)
		labtest.Check(t, err)
	}
	jar, err := cookiejar.New(nil)
	labtest.Check(t, err)
	s := &consoleSession{t: t, url: "http://" + address, client: http.Client{Jar: jar}}
	signIn := func(user string, status int) {
		s.expect(status, http.MethodPost, "/session", fmt.Sprintf(`{"user":%q,"password":%q}`, user, password))
	}
	restart := func(bin string) {
		labtest.Check(t, n.Stop())
		n.Bin = bin
		labtest.Check(t, n.Start(ctx))
	}
	signIn("ada", http.StatusOK)
	secret := totp.NewSecret()
	code := totp.Code(secret, totp.Step(time.Now()))
	s.expect(http.StatusNoContent, http.MethodPut, "/session/totp",
		fmt.Sprintf(`{"password":%q,"secret":%q,"code":%q}`, password, secret, code))

	restart(old)
	signIn("bob", http.StatusOK)
	signIn("ada", http.StatusServiceUnavailable)
	_, err = n.CtlInput(ctx, password+"\n", "web", "user", "passwd", "ada")
	labtest.Check(t, err)
	restart(l.Bin)
	signIn("ada", http.StatusUnauthorized)
}
