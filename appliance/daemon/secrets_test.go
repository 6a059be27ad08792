package daemon

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/config"
	"lunar/appliance/control/server"
	"lunar/appliance/control/server/servertest"
	"lunar/appliance/service/alerts/alerttest"
	"lunar/internal/eventually"
)

const (
	secretMark     = "Zq7planted"
	attachedHost   = "iqn.2026-01.example:attached_host"
	secretsTarget  = "iqn.2026-01.example:secrets"
	oldHookFailure = `the hook before the snapshot failed: command "db -p ` + secretMark + `": exit status 3: ` + secretMark
)

// plantings has a request for each route that takes a secret. "$" becomes a marked secret, and SERVER the address of
// a server that refuses everything. A request with "!" may fail, which tests its error.
var plantings = []struct{ route, path, body string }{
	{"PUT /v1/images/{volume}/{path}/hook", "/v1/images/V/a/hook",
		`{"before":"echo $; false","after":"echo $ >&2; false"}`},
	{"PUT /v1/targets/{target}/chap", "/v1/targets/" + secretsTarget + "/chap", `{"user":"u","secret":"$"}`},
	{"PUT /v1/hosts/{name}/chap", "/v1/hosts/h/chap", `{"user":"u","secret":"$"}`},
	{"PUT /v1/host-groups/{name}/chap", "!/v1/host-groups/g/chap", `{"user":"u","secret":"$"}`},
	{"POST /v1/images/{volume}/{path}/attachment", "/v1/images/V/a/attachment",
		`{"initiator":"` + attachedHost + `","chap":{"user":"u","secret":"$","mutualUser":"m","mutualSecret":"$m"}}`},
	{"POST /v1/backup-mappings", "!/v1/backup-mappings", `{"image":"V/a","from":"dest:none","allow":["h"],` +
		`"chap":{"user":"u","secret":"$","mutualUser":"m","mutualSecret":"$m"}}`},
	{"POST /v1/replicas/{name}/test", "!/v1/replicas/r/test",
		`{"chap":{"user":"u","secret":"$","mutualUser":"m","mutualSecret":"$m"}}`},
	{"PUT /v1/alerts/channels/{name}", "/v1/alerts/channels/web", `{"type":"webhook","url":"http://SERVER/$"}`},
	{"PUT /v1/alerts/channels/{name}", "/v1/alerts/channels/mail", `{"type":"mail","server":"SERVER","tls":"tls",` +
		`"from":"a@example.org","to":["b@example.org"],"user":"u","password":"$"}`},
	{"POST /v1/backup-destinations", "/v1/backup-destinations", `{"name":"s3","type":"s3","server":"http://SERVER",` +
		`"share":"bucket","region":"north","user":"u","secret":"$","passphrase":"$","force":true}`},
	{"PUT /v1/nodes/{node}/fence-device", "!/v1/nodes/n1/fence-device",
		`{"type":"redfish","address":"SERVER","user":"u","password":"$"}`},
	{"PUT /v1/nodes/{node}/san/connections/{name}", "!/v1/nodes/none/san/connections/array",
		`{"chap":{"user":"u","secret":"$","mutualUser":"m","mutualSecret":"$m"}}`},
	{"POST /v1/web/users", "/v1/web/users", `{"name":"ada","role":"admin","password":"$"}`},
	{"PUT /v1/web/users/{user}/password", "/v1/web/users/ada/password", `{"password":"$"}`},
	{"POST /v1/cluster/join", "!/v1/cluster/join", `{"address":"SERVER","token":"$"}`},
	{"POST /v1/sites", "!/v1/sites", `{"name":"far","token":"$"}`},
}

// secretField is wider than the server's own rule, so that it also finds a field that the server would not mask.
var secretField = regexp.MustCompile(`(?i)(secret|password|passphrase|token|keys?|url|credentials?|^before|^after)$`)

// secretFieldsOf returns the JSON names of the strings in t that may hold a secret.
func secretFieldsOf(t reflect.Type) (names []string) {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Map:
		return secretFieldsOf(t.Elem())
	case reflect.Struct:
		for f := range t.Fields() {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			if f.Type.Kind() == reflect.String && secretField.MatchString(name) {
				names = append(names, name)
			} else if f.IsExported() {
				names = append(names, secretFieldsOf(f.Type)...)
			}
		}
	}
	return names
}

func TestEverySecretFieldIsPlanted(t *testing.T) {
	for _, route := range servertest.Routes(t) {
		var bodies string
		for _, p := range plantings {
			if p.route == route.Pattern {
				bodies += p.body
			}
		}
		for _, in := range route.Inputs {
			if in.In != server.InBody {
				continue
			}
			for _, name := range secretFieldsOf(in.Type) {
				if !regexp.MustCompile(`"` + name + `":"[^"]*\$`).MatchString(bodies) {
					t.Errorf("%s: plant a secret in the field %s", route.Pattern, name)
				}
			}
		}
	}
}

// secretReader makes calls as one role.
type secretReader struct {
	name     string
	client   *http.Client
	base     string // replaces /v1
	header   http.Header
	isViewer bool
	secret   string // its token or session cookie, which Lunar has generated
}

// call returns the status and as much of the body as arrives in time, with an archive unpacked.
func (r secretReader) call(ctx context.Context, method, path, body string, limit time.Duration) (int, string) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	address := r.base + strings.TrimPrefix(path, "/v1")
	request, err := http.NewRequestWithContext(ctx, method, address, strings.NewReader(body))
	if err != nil {
		return 0, err.Error()
	}
	maps.Copy(request.Header, r.header)
	resp, err := r.client.Do(request)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	data, _ := io.ReadAll(resp.Body)
	if unzipped, err := gzip.NewReader(bytes.NewReader(data)); err == nil {
		data = nil
		for archive := tar.NewReader(unzipped); ; {
			if _, err := archive.Next(); err != nil {
				break
			}
			file, _ := io.ReadAll(archive)
			data = append(data, file...)
		}
	}
	return resp.StatusCode, string(data)
}

func (b *testNode) rootReader() secretReader {
	transport := &http.Transport{DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", b.config.Socket)
		}}
	return secretReader{name: "root", client: &http.Client{Transport: transport}, base: "http://lunard/v1"}
}

func (b *testNode) remoteReaders() (all []secretReader) {
	for _, role := range api.TokenRoles() {
		for name, volumes := range map[string][]string{role: nil, "volume-" + role: {"V"}} {
			c := b.newCaller(api.CreateAPIToken{Name: name, Role: role, Volumes: volumes})
			all = append(all, secretReader{name, c.http, c.token.Server + "/v1",
				http.Header{"Authorization": {"Bearer " + c.token.Secret}}, role == api.TokenViewer, c.token.Secret})
		}
	}
	for _, role := range []string{api.WebReadOnly, api.WebAdmin} {
		c := b.signInAs(role)
		address, err := url.Parse(c.url + "/")
		must(b.t, err)
		session := slices.MaxFunc(c.client.Jar.Cookies(address), func(x, y *http.Cookie) int {
			return len(x.Value) - len(y.Value)
		})
		all = append(all, secretReader{"console " + role, c.client, c.url, nil, role == api.WebReadOnly, session.Value})
	}
	return all
}

func (b *testNode) plantSecrets() {
	refusing := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusForbidden)
	}))
	b.t.Cleanup(refusing.Close)
	fill := strings.NewReplacer("$", secretMark+"-4471", "SERVER", refusing.Listener.Addr().String())
	for i, p := range plantings {
		root := b.rootReader()
		root.header = http.Header{api.IdempotencyHeader: {fmt.Sprint("planting-", i)}} // so that a job is stored
		method, _, _ := strings.Cut(p.route, " ")
		path, mayFail := strings.CutPrefix(p.path, "!")
		status, text := root.call(b.t.Context(), method, path, fill.Replace(p.body), 2*minWait)
		if status == 0 || status >= 300 && !mayFail || strings.Contains(text, "unknown field") {
			b.t.Errorf("%s: %d %s", p.route, status, text)
		}
		if status >= 300 && strings.Contains(text, secretMark) {
			b.t.Errorf("%s quotes the secret: %s", p.route, text)
		}
	}
}

// causeFailures uses the planted secrets, and stores an event as release 0.8 does.
func (b *testNode) causeFailures() {
	t, ctx := b.t, b.t.Context()
	must(t, errorOf(b.client.CreateSchedule(ctx, api.ScheduleSpec{Name: "s", Task: api.TaskSnapshot,
		Sources: []string{"V/a"}, When: "0 0 29 2 *", Keep: "2"})))
	for _, call := range []string{
		`/v1/schedules/s/run`, `/v1/snapshots {"images":["V/a"],"name":"x"}`, `/v1/alerts/channels/web/test`,
		`/v1/alerts/channels/mail/test`, `/v1/backup-destinations/s3/test`,
		fmt.Sprintf(`/v1/backup-points {"volume":"V","to":%q}`, t.TempDir()),
	} {
		path, body, _ := strings.Cut(call, " ")
		status, text := b.rootReader().call(ctx, http.MethodPost, path, body, 2*minWait)
		if status == 0 || status == http.StatusNotFound || status == http.StatusBadRequest ||
			strings.Contains(text, secretMark) {
			t.Errorf("%s: %d %s", path, status, text)
		}
	}
	must(t, b.daemon.db.Append(ctx, records.Event{Kind: "snapshot.hook", Volume: "V", Text: oldHookFailure}))
}

// generateSecrets returns the secrets that Lunar generates for pairing, joining, signing in and mapping a backup. Each
// call has an idempotency key, so that its job is stored.
func (b *testNode) generateSecrets() []string {
	t, c := b.t, b.client
	withKey := func(key string) context.Context { return api.WithIdempotencyKey(t.Context(), key) }
	site, err := c.CreateSiteToken(withKey("site"), api.CreateSiteToken{Name: "other"})
	must(t, err)
	join, err := c.NewToken(withKey("join"), api.NewToken{})
	must(t, err)
	oneTime, err := c.IssueOneTimePassword(withKey("one-time"))
	must(t, err)
	folder, chap := t.TempDir(), api.GenerateCHAP()
	must(t, errorOf(c.RunBackup(t.Context(), api.RunBackup{Volume: "V", To: folder, NoHooks: true})))
	must(t, errorOf(c.MapBackup(withKey("map"), api.MapBackup{Image: "V/a", From: folder, Allow: []string{"h"},
		CHAP: chap})))
	return []string{site.Token, join.Token, oneTime.Password, chap.Secret}
}

// wantNoSecret fails if the text has one of the secrets.
func wantNoSecret(t *testing.T, where, text string, secrets []string) {
	t.Helper()
	for _, s := range secrets {
		if at := strings.Index(text, s); at >= 0 {
			t.Errorf("%s has a secret: %s", where, text[max(0, at-200):at+len(s)])
		}
	}
}

// search reads every GET route that the reader may call, and returns everything that it has read.
func (r secretReader) search(t *testing.T, routes []server.Route, jobs []api.Job, secrets []string) string {
	var all strings.Builder
	fill := strings.NewReplacer("{volume}", "V", "{path}", "a", "{node}", "n1", "schedules/{name}", "schedules/s")
	paths := []string{"/v1/log", "/v1/audit"}
	for _, j := range jobs {
		paths = append(paths, "/v1/jobs/"+j.ID)
	}
	for _, route := range routes {
		path, isGet := strings.CutPrefix(route.Pattern, "GET ")
		forRoot := strings.HasSuffix(path, "/hook") || path == "/v1/cluster/save" || path == "/v1/web/one-time-password"
		// Downloads and traces have only image data and I/O.
		skipped := r.name == "root" && forRoot || strings.HasPrefix(path, "/v1/downloads/") || path == "/v1/trace/io"
		if isGet && !skipped {
			paths = append(paths, pathParameter.ReplaceAllString(fill.Replace(path), "none"))
		}
	}
	for _, path := range paths {
		limit := 2 * minWait
		if strings.HasSuffix(path, "/follow") {
			limit = 500 * time.Millisecond
		}
		status, text := r.call(t.Context(), http.MethodGet, path+"?window=100ms", "", limit)
		if status == 0 && limit > time.Second || status == http.StatusTooManyRequests {
			t.Errorf("%s: GET %s: %d %s", r.name, path, status, text)
		}
		wantNoSecret(t, r.name+": GET "+path, text, secrets)
		if r.isViewer && strings.Contains(text, attachedHost) {
			t.Errorf("%s: GET %s has the initiator name of an attachment", r.name, path)
		}
		all.WriteString(text)
	}
	return all.String()
}

func TestNoRoleReadsASecret(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	b, ctx := newRemoteNode(t).inCluster(), t.Context()
	b.config.Web.Address = freePort(t) // with the API's address, the console would share its port and TLS
	b.config.Alerts.Delay = config.Duration(time.Second)
	b.logOptions = &slog.HandlerOptions{Level: slog.LevelDebug}
	must(t, errorOf(b.start().InitCluster(ctx))) // only a cluster issues join tokens
	receiver := alerttest.Webhook(t, "127.0.0.1", nil)
	must(t, errorOf(b.client.SetAlertChannel(ctx, "ops", receiver.Settings)))
	must(t, errorOf(b.client.AddVolume(ctx, api.AddVolume{Device: b.disk(), Name: "V", Format: "xfs"})))
	must(t, errorOf(b.client.CreateImage(ctx, api.CreateImage{Image: "V/a", Size: 1 << 20})))
	must(t, errorOf(b.client.CreateTarget(ctx, secretsTarget)))
	must(t, b.client.CreateHost(ctx, api.CreateHost{Name: "h", Initiators: []string{"iqn.2026-01.example:h"}}))
	b.plantSecrets()
	b.causeFailures()
	remote := b.remoteReaders() // first, because a new user voids the one-time password
	secrets := append(b.generateSecrets(), secretMark)
	for _, r := range remote {
		secrets = append(secrets, r.secret)
	}

	var jobs []api.Job
	_, list := b.rootReader().call(ctx, http.MethodGet, "/v1/jobs?all=true", "", minWait)
	must(t, json.Unmarshal([]byte(list), &jobs))
	routes := servertest.Routes(t)
	var readers sync.WaitGroup
	for _, r := range append(remote, b.rootReader()) {
		readers.Go(func() {
			if read := r.search(t, routes, jobs, secrets); !strings.Contains(read, "exit status 1") {
				t.Errorf("%s has not seen the hook's failure", r.name)
			} else if !r.isViewer && !strings.Contains(read, attachedHost) {
				t.Errorf("%s has not seen the attachment", r.name)
			}
		})
	}
	readers.Wait()
	eventually.True(t, "the hook's failure is sent as an alert", func() bool {
		return slices.ContainsFunc(receiver.Bodies(), func(s string) bool { return strings.Contains(s, "exit status 1") })
	})
	metrics := string(b.metricsText())
	b.stop()
	wantNoSecret(t, "a metric", metrics, secrets)
	wantNoSecret(t, "an alert", strings.Join(receiver.Bodies(), ""), secrets)
	wantNoSecret(t, "the log", b.log.String(), secrets)
}
