package daemon

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"lunar/appliance/api"
)

// consoleCaller is a signed-in browser.
type consoleCaller struct {
	t      *testing.T
	url    string
	client *http.Client
	CSRF   string
}

func (b *testNode) signInAs(role string) *consoleCaller {
	const password = "correct horse battery"
	_, err := b.client.AddWebUser(b.t.Context(), api.AddWebUser{Name: role, Role: role, Password: password})
	must(b.t, err)
	jar, err := cookiejar.New(nil)
	must(b.t, err)
	c := &consoleCaller{t: b.t, url: strings.Replace(b.consoleURL(), "https", "http", 1),
		client: &http.Client{Jar: jar, Transport: &http.Transport{DisableKeepAlives: true}}}
	must(b.t, json.Unmarshal(c.want("200", "POST /session", `{"user":"`+role+`","password":"`+password+`"}`), c))
	c.url += "/api/v1"
	return c
}

// want makes a call, and matches its status and body. The key is optional.
func (c *consoleCaller) want(pattern, call, body string, key ...string) []byte {
	c.t.Helper()
	method, path, _ := strings.Cut(call, " ")
	r, err := http.NewRequestWithContext(c.t.Context(), method, c.url+path, strings.NewReader(body))
	must(c.t, err)
	r.Header = http.Header{"Content-Type": {"application/json"}, "Lunar-Csrf": {c.CSRF}, api.IdempotencyHeader: key}
	resp, err := c.client.Do(r)
	must(c.t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	must(c.t, err)
	if got := fmt.Sprintf("%d %s", resp.StatusCode, text); !regexp.MustCompile("(?s)^" + pattern).MatchString(got) {
		c.t.Errorf("%s %s: %.500s; want %s", call, body, got, pattern)
	}
	return text
}

// wantEverywhere expects one answer of all calls that name a destination.
func (c *consoleCaller) wantEverywhere(pattern, to, envFile string) {
	c.t.Helper()
	from := fmt.Sprintf(`{"from":%q,"env_file":%q`, to, envFile)
	c.want(pattern, "GET /backup-points/listing?from="+to+"&env_file="+envFile, "")
	c.want(pattern, "POST /backup-points/verify", from+"}")
	c.want(pattern, "POST /backup-points/restore", from+`,"image":"V/a"}`)
	c.want(pattern, "POST /backup-points/restore-in-place", from+`,"image":"V/a"}`)
	c.want(pattern, "POST /backup-points", fmt.Sprintf(`{"volume":"V","to":%q,"env_file":%q}`, to, envFile))
	c.want(pattern, "POST /schedules", leapSchedule("other", api.TaskBackup, to, fmt.Sprintf(`,"envFile":%q`, envFile)))
	c.want(pattern, "PATCH /schedules/own", fmt.Sprintf(`{"to":%q,"envFile":%q}`, to, envFile))
}

func leapSchedule(name, task, to, more string) string {
	return fmt.Sprintf(`{"name":%q,"task":%q,"sources":["V"],"when":"0 0 29 2 *","keep":"7 daily","to":%q%s}`,
		name, task, to, more)
}

// A browser uses the folders that root offers and the schedules' destinations, and no other.
func TestConsoleBackups(t *testing.T) {
	b, ctx, root, outside := newTestNode(t), t.Context(), t.TempDir(), t.TempDir()
	nas := filepath.Join(root, "nas")
	must(t, os.MkdirAll(nas+"/below", 0o700))
	must(t, os.Symlink(outside, root+"/link"))
	b.config.Web.Address, b.config.Web.BackupRoot = "127.0.0.1:0", root
	disk := b.disk()
	b.config.Storage.Devices = []string{disk}
	b.start()
	ok := func(_ any, err error) { t.Helper(); must(t, err) }
	ok(b.client.AddVolume(ctx, api.AddVolume{Device: disk, Name: "V", Format: "xfs"}))
	ok(b.client.CreateImage(ctx, api.CreateImage{Image: "V/a", Size: 1 << 20}))
	admin, viewer := b.signInAs(api.WebAdmin), b.signInAs(api.WebReadOnly)

	admin.want(`200 .*"folders":\[{"path":"`+nas+`","mounted":false}\]`, "GET /backup-folders", "")
	admin.want("200", "POST /schedules", leapSchedule("own", api.TaskBackup, nas, ""))
	for _, to := range []string{outside, root, root + "/link", nas + "/below", nas + "/..", "restic:" + nas, "restic:"} {
		admin.wantEverywhere("403 .*as root", to, "")
	}
	admin.wantEverywhere("403 .*as root", nas, outside+"/env")
	viewer.wantEverywhere("403 .*read-only access", nas, "")
	admin.want("403 .*database", "POST /schedules", leapSchedule("keys", api.TaskDatabase, nas, ""))
	for _, more := range []string{`"keep":"1 last"`, `"series":"own"`, `"take_over":true`} {
		admin.want("403", "POST /backup-points", `{"volume":"V","to":"`+nas+`",`+more+"}")
	}
	for _, call := range []string{"delete", "prune", "restore-volume"} {
		admin.want("404", "POST /backup-points/"+call, `{"from":"`+nas+`"}`)
	}
	checkConsoleRetention(admin)
	checkAges(b, admin, viewer)
	admin.wantEverywhere("200", nas, "")
	checkRootsDestinations(b, admin, outside)
}

func checkConsoleRetention(admin *consoleCaller) {
	for _, step := range [][2]string{
		{"6 daily", "403"}, {"30 last", "403"}, {"soon", "400"}, {"8 daily, within 2d", "200"},
		{"8 daily, within 1d", "403"}, {"all", "200"}, {"999 daily", "403"},
	} {
		admin.want(step[1], "PATCH /schedules/own", `{"keep":"`+step[0]+`"}`)
	}
}

// checkAges also repeats a request with its key.
func checkAges(b *testNode, admin, viewer *consoleCaller) {
	viewer.want(`200 \[{"image":"V/a","schedule":"own"}\]`, "GET /backup-ages", "")
	for range 2 {
		admin.want(`200 {"number":1,`, "POST /schedules/own/run", "", "key")
	}
	_, err := b.client.CreateImage(b.t.Context(), api.CreateImage{Image: "V/later", Size: 1 << 20})
	must(b.t, err)
	ages, err := b.client.BackupAges(b.t.Context())
	if err != nil || len(ages) != 2 || ages[0].Saved.IsZero() || ages[0].Overdue || !ages[1].Saved.IsZero() {
		b.t.Errorf("ages %+v, %v", ages, err)
	}
}

func checkRootsDestinations(b *testNode, admin *consoleCaller, outside string) {
	create := func(s api.ScheduleSpec) {
		s.When, s.To, s.Force = "0 0 29 2 *", outside, true
		_, err := b.client.CreateSchedule(b.t.Context(), s)
		must(b.t, err)
	}
	create(api.ScheduleSpec{Name: "keys", Task: api.TaskDatabase, Keep: "all", Unencrypted: true})
	admin.want("403", "GET /backup-points/listing?from="+outside, "")
	admin.want("403", "PATCH /schedules/keys", `{"unencrypted":true}`)
	admin.want("200", "PATCH /schedules/keys", `{"paused":true}`)
	create(api.ScheduleSpec{Name: "look", Task: api.TaskVerify, Sources: []string{"V"}})
	admin.want("200", "GET /backup-points/listing?from="+outside, "")
	admin.want("403", "POST /schedules", leapSchedule("more", api.TaskBackup, outside, ""))
	create(api.ScheduleSpec{Name: "secret", Task: api.TaskBackup, Sources: []string{"V"}, Keep: "all", Encrypt: true, Node: "n1"})
	admin.want("403 .*unencrypted", "POST /backup-points", `{"volume":"V","to":"`+outside+`"}`)
	admin.want("403 .*unencrypted", "PATCH /schedules/secret", `{"encrypt":false}`)
	admin.want("403 .*on that node", "PATCH /schedules/secret", `{"node":""}`)
	admin.want("200", "POST /schedules", leapSchedule("more", api.TaskBackup, outside, `,"encrypt":true,"node":"n1","force":true`))
}
