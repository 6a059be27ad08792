package daemon

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/store"
	"lunar/appliance/control/web"
	"lunar/appliance/control/web/totp"
)

func TestTOTP(t *testing.T) {
	const password = "correct horse battery"
	ctx := t.Context()
	b := newTestNode(t).inCluster()
	b.config.Web.Address = "127.0.0.1:0"
	_, err := b.start().AddWebUser(ctx, api.AddWebUser{Name: "ada", Role: api.WebAdmin, Password: password})
	must(t, err)
	url := strings.Replace(b.consoleURL(), "https", "http", 1) + "/session"
	defer http.DefaultClient.CloseIdleConnections()
	admits := func(password, code string) bool {
		body := fmt.Sprintf(`{"user":"ada","password":%q,"code":%q}`, password, code)
		r, err := http.Post(url, "application/json", strings.NewReader(body))
		return err == nil && r.Body.Close() == nil && r.StatusCode == http.StatusOK
	}
	secret := totp.NewSecret()
	step := totp.Step(time.Now())
	must(t, b.daemon.parts.console.EnableTOTP(ctx, "ada", secret, totp.Code(secret, step)))
	must(t, b.daemon.db.SetWebUserHash(ctx, "ada", web.Hash(password)))
	_, err = b.client.InitCluster(ctx)
	must(t, err)

	stored, err := store.Get[struct{ Hash string }](ctx, b.daemon.db.KV, store.WebUserKeys+"ada")
	must(t, err)
	if ok, _ := web.Verify(stored.Value.Hash, password); ok || stored.Value.Hash == "" {
		t.Error("a node without TOTP accepts the password alone")
	}
	next := totp.Code(secret, step+1)
	if admits(password, "") || admits(password, totp.Code(secret, step)) || admits("wrong password", next) {
		t.Error("signed in without a code, with a used code, or with a wrong password")
	}
	var admitted atomic.Int32
	var all sync.WaitGroup
	for range 2 {
		all.Go(func() {
			if admits(password, next) {
				admitted.Add(1)
			}
		})
	}
	all.Wait()
	if admitted.Load() != 1 {
		t.Errorf("one code admitted %d sessions", admitted.Load())
	}
	must(t, b.client.ResetWebTOTP(ctx, "ada"))
	if !admits(password, "") {
		t.Error("the reset does not admit the password")
	}
}
