package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"lunar/appliance/api"
	"lunar/appliance/internal/metrics"
	"lunar/appliance/node/networks"
	"lunar/appliance/service/health"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeBackend records each call as text and returns what the test set.
type fakeBackend struct {
	mu         sync.Mutex // a status makes several calls at once
	calls      []string
	err        error
	savedBytes int64 // bytes of the saved file
	awaited    chan string
}

func (f *fakeBackend) record(format string, args ...any) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls = append(f.calls, fmt.Sprintf(format, args...))
	return f.err
}

func (f *fakeBackend) Volumes(context.Context) ([]api.Volume, error) {
	return []api.Volume{{Name: "Volume1"}}, f.record("volumes")
}
func (f *fakeBackend) Volume(_ context.Context, name string) (api.VolumeDetail, error) {
	return api.VolumeDetail{Volume: api.Volume{Name: name}}, f.record("volume %s", name)
}
func (f *fakeBackend) AddVolume(_ context.Context, r api.AddVolume) (api.Volume, error) {
	return api.Volume{Name: r.Name}, f.record("add %+v", r)
}
func (f *fakeBackend) RenameVolume(_ context.Context, name, to string) error {
	return f.record("rename %s %s", name, to)
}
func (f *fakeBackend) RedirectVolume(_ context.Context, name string, r api.RedirectVolume) error {
	return f.record("redirect %s %+v", name, r)
}
func (f *fakeBackend) GrowVolume(_ context.Context, name string) (api.GrownVolume, error) {
	return api.GrownVolume{}, f.record("grow %s", name)
}
func (f *fakeBackend) MoveVolume(_ context.Context, name, to string) (api.MovedVolume, error) {
	return api.MovedVolume{}, f.record("move %s %q", name, to)
}
func (f *fakeBackend) Cluster(context.Context) (api.Cluster, error) {
	return api.Cluster{}, f.record("cluster")
}
func (f *fakeBackend) InitCluster(context.Context) (api.Cluster, error) {
	return api.Cluster{}, f.record("init")
}
func (f *fakeBackend) JoinCluster(_ context.Context, r api.Join) (api.Cluster, error) {
	return api.Cluster{}, f.record("join %+v", r)
}
func (f *fakeBackend) LeaveCluster(_ context.Context, r api.Leave) error {
	return f.record("leave %+v", r)
}
func (f *fakeBackend) NewToken(_ context.Context, r api.NewToken) (api.Token, error) {
	return api.Token{}, f.record("token %+v", r)
}
func (f *fakeBackend) SaveCluster(context.Context) (api.Saved, io.ReadCloser, error) {
	return api.Saved{Node: "n1", Bytes: f.savedBytes}, io.NopCloser(strings.NewReader("saved")), f.record("save")
}
func (f *fakeBackend) Nodes(context.Context) ([]api.Node, error) { return nil, f.record("nodes") }
func (f *fakeBackend) Node(_ context.Context, name string) (api.NodeDetail, error) {
	return api.NodeDetail{}, f.record("node %s", name)
}
func (f *fakeBackend) DrainNode(_ context.Context, name string, _ bool) (api.Drained, error) {
	return api.Drained{}, f.record("drain %s", name)
}
func (f *fakeBackend) ResumeNode(_ context.Context, name string) error {
	return f.record("resume %s", name)
}
func (f *fakeBackend) FenceNode(_ context.Context, name string, force bool) (api.Fenced, error) {
	return api.Fenced{}, f.record("fence %s %t", name, force)
}
func (f *fakeBackend) ShutDownCluster(_ context.Context, r api.ShutDown) (api.Stopped, error) {
	return api.Stopped{}, f.record("shutdown %+v", r)
}
func (f *fakeBackend) EvictNode(_ context.Context, name string, force bool) (api.Evicted, error) {
	return api.Evicted{}, f.record("evict %s %t", name, force)
}
func (f *fakeBackend) Networks(context.Context) (api.Networks, error) {
	return api.Networks{}, f.record("networks")
}
func (f *fakeBackend) SetNetwork(_ context.Context, name string, r api.SetNetwork) (api.Network, error) {
	return api.Network{}, f.record("set-network %s %t", name, r.Role == nil)
}
func (f *fakeBackend) Heartbeats(context.Context) (api.Heartbeats, error) {
	return api.Heartbeats{}, f.record("heartbeats")
}
func (f *fakeBackend) ValidateCluster(context.Context) (api.Validation, error) {
	return api.Validation{}, f.record("validate")
}
func (f *fakeBackend) EjectVolume(_ context.Context, name string, force bool) error {
	return f.record("eject %s %t", name, force)
}
func (f *fakeBackend) Images(_ context.Context, volume string) ([]api.Image, error) {
	return []api.Image{}, f.record("images %q", volume)
}
func (f *fakeBackend) Image(_ context.Context, volume, path string) (api.Image, error) {
	return api.Image{Volume: volume, Path: path}, f.record("image %s %s", volume, path)
}
func (f *fakeBackend) CreateImage(_ context.Context, r api.CreateImage) (api.Image, error) {
	return api.Image{}, f.record("create %+v", r)
}
func (f *fakeBackend) ChangeImage(_ context.Context, volume, path string, r api.ChangeImage) (api.Image, error) {
	return api.Image{}, f.record("change %s %s %+v", volume, path, r)
}
func (f *fakeBackend) DeleteImage(_ context.Context, volume, path string, force bool) error {
	return f.record("delete %s %s %t", volume, path, force)
}
func (f *fakeBackend) Targets(context.Context) ([]api.Target, error) { return nil, f.record("targets") }
func (f *fakeBackend) CreateTarget(_ context.Context, r api.CreateTarget) (api.Target, error) {
	return api.Target{Name: r.Name}, f.record("create-target %s", r.Name)
}
func (f *fakeBackend) DeleteTarget(_ context.Context, name string, force bool) error {
	return f.record("delete-target %s %t", name, force)
}
func (f *fakeBackend) Map(_ context.Context, target string, r api.Map) (api.LUN, error) {
	return api.LUN{}, f.record("map %s %s %d", target, r.Image, *r.LUN)
}
func (f *fakeBackend) Unmap(_ context.Context, target string, lun uint16, _ string, force bool) error {
	return f.record("unmap %s %d %t", target, lun, force)
}
func (f *fakeBackend) Allow(_ context.Context, target, initiator string, _ bool) error {
	return f.record("allow %s %s", target, initiator)
}
func (f *fakeBackend) EndSessions(_ context.Context, r api.EndSessions) (api.Sessions, error) {
	return api.Sessions{}, f.record("end-sessions %s", r.Initiator)
}
func (f *fakeBackend) Disallow(_ context.Context, target, initiator string, _ bool) error {
	return f.record("disallow %s %s", target, initiator)
}
func (f *fakeBackend) SetTargetNodes(_ context.Context, target string, r api.TargetNodes) error {
	return f.record("nodes %s %d", target, r.Count)
}
func (f *fakeBackend) SetCHAP(_ context.Context, target string, r api.SetCHAP) error {
	return f.record("chap %s %s", target, r.User)
}
func (f *fakeBackend) Sessions(context.Context) (api.Sessions, error) {
	return api.Sessions{}, f.record("sessions")
}
func (f *fakeBackend) Transfer(ctx context.Context, r api.Transfer, ready func(api.TransferPoint) error) error {
	if f.err != nil {
		return f.record("transfer %s", r.Image)
	}
	if err := ready(api.TransferPoint{ID: "t 1"}); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}
func (f *fakeBackend) FinishTransfer(_ context.Context, id string) (api.Image, error) {
	return api.Image{}, f.record("finish %s", id)
}
func (f *fakeBackend) Backups(context.Context) ([]api.Backup, error) {
	return []api.Backup{}, f.record("backups")
}
func (f *fakeBackend) BeginBackup(_ context.Context, r api.BeginBackup) (api.Backup, error) {
	return api.Backup{ID: "b1", Volume: r.Volume}, f.record("begin backup %+v", r)
}
func (f *fakeBackend) AwaitBackup(ctx context.Context, b api.Backup) string {
	if b.Volume == "long" {
		<-ctx.Done()
		f.awaited <- b.ID
	}
	return "on request"
}
func (f *fakeBackend) EndBackup(_ context.Context, name string) error {
	return f.record("end backup %s", name)
}

func (f *fakeBackend) DropTransfer(_ context.Context, id string) error {
	return f.record("drop %s", id)
}
func (f *fakeBackend) ListJobs(context.Context, bool) ([]api.Job, error) {
	return nil, f.record("jobs")
}
func (f *fakeBackend) Events(ctx context.Context, follow bool, fn func(api.Event) error) error {
	if err := f.record("log %t", follow); err != nil {
		return err
	}
	for _, v := range []string{"A", "B", "A"} {
		if err := fn(api.Event{Volume: v, Text: v}); err != nil {
			return err
		}
	}
	if follow {
		<-ctx.Done()
	}
	return nil
}

// untrackedJobs runs each call at once.
type untrackedJobs struct{ ClusterJobs }

func (untrackedJobs) Track(ctx context.Context, work func(context.Context) error) error {
	return work(ctx)
}

// withFake returns a server with those rows of the table for which fake has a method, bound to that method. f is
// fake, or a part of it.
func withFake(tb testing.TB, f *fakeBackend, fake any) (*Server, []Route) {
	s := &Server{o: Options{
		Jobs: untrackedJobs{}, Networks: new(networks.Guarded), VolumeStarter: struct{ VolumeStarter }{},
		NodeNetworks: struct{ NodeNetworks }{}, NodeDisks: disksByNode{}, Endpoint: struct{ unusedEndpoint }{},
		Web: struct{ unusedWeb }{}, BrowserSetup: struct{ unusedSetup }{},
		Audit: func(api.AuditEntry) {}, Stats: func() metrics.Stats { return metrics.Stats{} },
		Version: api.Version{Version: "1", Node: "n1"}, Log: slog.New(slog.DiscardHandler),
	}}
	s.health = &health.Checker{
		Node: "n1", Cluster: f.Cluster, Nodes: f.Nodes, Networks: f.Networks, Volumes: f.Volumes, Images: f.Images,
		Targets: f.Targets, Sessions: f.Sessions,
		Jobs: func(ctx context.Context) ([]api.Job, error) { return f.ListJobs(ctx, false) },
	}
	adapted := map[string]any{
		"POST /v1/volumes/{volume}/repair":          repairSteps(f.RepairVolume),
		"POST /v1/snapshots/{volume}/{name}/revert": revertImage(f.Revert),
	}
	routes := []Route{
		eventRoute("GET /v1/log", f.Events), saveCluster("GET /v1/cluster/save", f.SaveCluster),
		beginBackup("POST /v1/backups", f.BeginBackup, f.AwaitBackup, body[api.BeginBackup]()),
	}
	for _, rt := range s.Routes() {
		method := reflect.ValueOf(fake).MethodByName(rt.Name)
		if adapter, ok := adapted[rt.Pattern]; ok {
			method = reflect.ValueOf(adapter)
		}
		if method.IsValid() {
			reflect.ValueOf(rt.method).Elem().Set(method)
		} else if rt.Pattern != "GET /v1/version" && rt.Pattern != "GET /v1/status" {
			continue
		}
		routes = append(routes, rt)
	}
	if err := s.handle(routes); err != nil {
		tb.Fatal(err)
	}
	return s, routes
}

// Unlike the interfaces, these names can be embedded: each interface has a method of its own name.
type (
	unusedWeb      = Web
	unusedEndpoint = Endpoint
	unusedSetup    = BrowserSetup
)

// serve runs a Server with a fakeBackend on a unix socket.
func serve(t *testing.T) (*api.Client, *fakeBackend, *Server) {
	t.Helper()
	f := &fakeBackend{savedBytes: 5, awaited: make(chan string, 1)}
	s, _ := withFake(t, f, f)
	socket := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	hs := &http.Server{Handler: s.Handler()}
	done := make(chan error, 1)
	go func() { done <- hs.Serve(l) }()
	client := api.NewClient(socket)
	t.Cleanup(func() {
		client.Close()
		_ = hs.Close()
		<-done
	})
	return client, f, s
}

func copyNothing(context.Context, api.TransferPoint) error { return nil }

var errGivenUp = errors.New("given up")

func abortCopy(context.Context, api.TransferPoint) error { return errGivenUp }

// ignoreAbort returns a transfer's error, unless it is errGivenUp.
func ignoreAbort(_ api.Image, err error) error {
	if errors.Is(err, errGivenUp) {
		return nil
	}
	return err
}

func TestEveryCall(t *testing.T) {
	c, f, _ := serve(t)
	ctx, lun := t.Context(), uint16(7)
	const iqn = "iqn.2026-01.io.lunar:a/b c%2F"
	calls := []struct {
		call func() error
		want string
	}{
		{func() error { _, err := c.Volumes(ctx); return err }, "volumes"},
		{func() error { _, err := c.Volume(ctx, "V 1"); return err }, "volume V 1"},
		{func() error { _, err := c.AddVolume(ctx, api.AddVolume{Device: "/d", Format: "xfs"}); return err }, "add {Device:/d Name: Format:xfs Force:false AllowUnfenced:false Mirror:[] TakeOver:false}"},
		{func() error { return c.RenameVolume(ctx, "A", "B") }, "rename A B"},
		{func() error { _, err := c.GrowVolume(ctx, "A"); return err }, "grow A"},
		{func() error { return c.RedirectVolume(ctx, "A", true) }, "redirect A {On:true AllNodes:false}"},
		{func() error { _, err := c.MoveVolume(ctx, "A", "n2"); return err }, `move A "n2"`},
		{func() error { return c.EjectVolume(ctx, "A") }, "eject A false"},
		{func() error { _, err := c.Cluster(ctx); return err }, "cluster"},
		{func() error { _, err := c.InitCluster(ctx); return err }, "init"},
		{func() error { _, err := c.JoinCluster(ctx, api.Join{Address: "a", Token: "t"}); return err }, "join {Address:a Token:t}"},
		{func() error { return c.LeaveCluster(ctx, api.Leave{Force: true}) }, "leave {Force:true}"},
		{func() error { _, err := c.NewToken(ctx, api.NewToken{Seconds: 9}); return err }, "token {Seconds:9 Code:false}"},
		{func() error { _, err := c.SaveCluster(ctx, io.Discard); return err }, "save"},
		{func() error { _, err := c.Nodes(ctx); return err }, "nodes"},
		{func() error { _, err := c.Node(ctx, "n 1"); return err }, "node n 1"},
		{func() error { _, err := c.DrainNode(ctx, "n1"); return err }, "drain n1"},
		{func() error { return c.ResumeNode(ctx, "n1") }, "resume n1"},
		{func() error { _, err := c.FenceNode(ctx, "n1", true); return err }, "fence n1 true"},
		{func() error { _, err := c.TestFenceAgent(ctx, "n1"); return err }, "test fence agent n1"},
		{func() error { _, err := c.ShutDownCluster(ctx, api.ShutDown{PowerOff: true}); return err },
			"shutdown {Force:false PowerOff:true}"},
		{func() error { _, err := c.EvictNode(ctx, "n1", true); return err }, "evict n1 true"},
		{func() error { _, err := c.Networks(ctx); return err }, "networks"},
		{func() error { _, err := c.SetNetwork(ctx, "N 1", api.SetNetwork{}); return err }, "set-network N 1 true"},
		{func() error { _, err := c.Heartbeats(ctx); return err }, "heartbeats"},
		{func() error { _, err := c.ValidateCluster(ctx); return err }, "validate"},
		{func() error { _, err := c.Images(ctx, "A&B"); return err }, `images "A&B"`},
		{func() error { _, err := c.Image(ctx, "A/x/../y z.img"); return err }, "image A x/../y z.img"},
		{func() error { _, err := c.CreateImage(ctx, api.CreateImage{Image: "A/b", Size: 5}); return err }, "create {Image:A/b Size:5 Thick:false From: Unverified:false}"},
		{func() error { _, err := c.ChangeImage(ctx, "A/b", api.ChangeImage{Size: 9}); return err }, "change A b {Size:9 Name: Force:false GrowOnly:false BackupExempt:<nil>}"},
		{func() error { return c.DeleteImage(ctx, "A/b", true) }, "delete A b true"},
		{func() error { _, err := c.Targets(ctx); return err }, "targets"},
		{func() error { _, err := c.CreateTarget(ctx, iqn); return err }, "create-target " + iqn},
		{func() error { return c.DeleteTarget(ctx, iqn, false) }, "delete-target " + iqn + " false"},
		{func() error { _, err := c.Map(ctx, iqn, api.Map{Image: "A/b", LUN: &lun}); return err }, "map " + iqn + " A/b 7"},
		{func() error { return c.UnmapLUN(ctx, iqn, 7, true) }, "unmap " + iqn + " 7 true"},
		{func() error { return c.Allow(ctx, iqn, "iqn.i") }, "allow " + iqn + " iqn.i"},
		{func() error { return c.Disallow(ctx, iqn, "iqn.i") }, "disallow " + iqn + " iqn.i"},
		{func() error { return c.SetTargetNodes(ctx, iqn, api.TargetNodes{Count: 2}) }, "nodes " + iqn + " 2"},
		{func() error { return c.SetCHAP(ctx, iqn, api.SetCHAP{User: "u", Secret: "s"}) }, "chap " + iqn + " u"},
		{func() error { _, err := c.Sessions(ctx); return err }, "sessions"},
		{func() error { _, err := c.EndSessions(ctx, api.EndSessions{Initiator: "iqn.i"}); return err },
			"end-sessions iqn.i"},
		{func() error { _, err := c.Transfer(ctx, api.Transfer{Image: "A/b"}, copyNothing); return err }, "finish t 1"},
		{func() error { return ignoreAbort(c.Transfer(ctx, api.Transfer{Image: "A/b"}, abortCopy)) }, "drop t 1"},
		{func() error { _, err := c.Backups(ctx); return err }, "backups"},
		{func() error { _, err := c.BeginBackup(ctx, api.BeginBackup{Volume: "A", Bandwidth: 7}); return err },
			"begin backup {Volume:A Images:[] Node: Snapshot: Since: Redirect:false NoHooks:false Attached:false Listen: LimitNS:0 WaitNS:<nil> Bandwidth:7}"},
		{func() error { return c.EndBackup(ctx, "A") }, "end backup A"},
		{func() error { _, err := c.Jobs(ctx); return err }, "jobs"},
		{func() error { return c.Log(ctx, "", false, func(api.Event) error { return nil }) }, "log false"},
	}
	const testedElsewhere = 9 + 4 // snapshots and hooks; status, version, the opening of transfers, and repairs
	if _, routes := withFake(t, f, f); len(calls) != len(routes)-testedElsewhere {
		t.Fatalf("%d calls tried, want %d", len(calls), len(routes)-testedElsewhere)
	}
	for _, tt := range calls {
		f.calls, f.err = nil, nil
		if err := tt.call(); err != nil {
			t.Errorf("%s: %v", tt.want, err)
		}
		if !reflect.DeepEqual(f.calls, []string{tt.want}) {
			t.Errorf("calls %q, want %q", f.calls, tt.want)
		}
		f.err = api.Errorf(api.Refused, "no").WithHint("yes")
		err := tt.call()
		var e *api.Error
		if !errors.As(err, &e) || !reflect.DeepEqual(e, f.err) {
			t.Errorf("%s: error %v, want %v", tt.want, err, f.err)
		}
	}
	if v, err := c.Version(ctx); err != nil || v.Node != "n1" {
		t.Errorf("version %+v, %v", v, err)
	}
}

func TestSavedFileIsWhole(t *testing.T) {
	c, f, _ := serve(t)
	var got strings.Builder
	if saved, err := c.SaveCluster(t.Context(), &got); err != nil || saved.Node != "n1" || saved.Bytes != 5 || got.String() != "saved" {
		t.Fatalf("saved %+v %q, %v", saved, &got, err)
	}
	f.savedBytes = 6
	if _, err := c.SaveCluster(t.Context(), io.Discard); err == nil || !strings.Contains(err.Error(), "5 of 6 bytes") {
		t.Fatalf("error %v", err)
	}
}

func TestPlainErrorsAreFailures(t *testing.T) {
	c, f, _ := serve(t)
	f.err = errors.New("disk on fire")
	_, err := c.Volumes(t.Context())
	if api.CodeOf(err) != api.Failed || err.Error() != "disk on fire" || api.ExitCode(err) != api.ExitFailed {
		t.Fatalf("error %v", err)
	}
}

func TestUnreachable(t *testing.T) {
	c := api.NewClient(filepath.Join(t.TempDir(), "none"))
	_, err := c.Volumes(t.Context())
	if api.ExitCode(err) != api.ExitUnreachable || !strings.Contains(err.Error(), "systemctl status lunard") {
		t.Fatalf("error %v", err)
	}
}

func TestLogFiltersAndFollows(t *testing.T) {
	c, _, _ := serve(t)
	var got []string
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	err := c.Log(ctx, "A", true, func(e api.Event) error {
		if got = append(got, e.Text); len(got) == 2 {
			cancel()
		}
		return nil
	})
	if !errors.Is(err, context.Canceled) || !reflect.DeepEqual(got, []string{"A", "A"}) {
		t.Fatalf("got %v, %v", got, err)
	}
}

func TestBadRequests(t *testing.T) {
	_, f, s := serve(t)
	tests := []struct{ method, path, body string }{
		{"POST", "/v1/volumes", `{"device": 3}`},
		{"POST", "/v1/volumes", `{"device": "/d", "colour": "red"}`},
		{"POST", "/v1/volumes", `{"device": "/d"} {}`},
		{"POST", "/v1/volumes", ``},
		{"POST", "/v1/volumes", `{"device": "` + strings.Repeat("x", api.MaxBody) + `"}`},
		{"DELETE", "/v1/images/A/b?force=perhaps", ``},
		{"DELETE", "/v1/targets/t/luns/70000", ``},
		{"GET", "/v2/volumes", ``},
		{"PUT", "/v1/volumes", ``},
	}
	for _, tt := range tests {
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, httptest.NewRequest(tt.method, tt.path, strings.NewReader(tt.body)))
		if w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), `"code":"invalid"`) {
			t.Errorf("%s %s: %d %s", tt.method, tt.path, w.Code, w.Body)
		}
	}
	if len(f.calls) != 0 {
		t.Errorf("calls %q", f.calls)
	}
}

func TestCallsAreCounted(t *testing.T) {
	_, _, s := serve(t)
	s.Handler().ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/v1/volumes", nil))
	w := httptest.NewRecorder()
	s.Metrics().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	const want = `lunar_api_call_duration_seconds_count{call="GET /v1/volumes",status="200"} 1`
	if !strings.Contains(w.Body.String(), want) {
		t.Errorf("no %s in %s", want, w.Body)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(`{"device":"/dev/sdb","name":"V","format":"xfs"}`)
	f.Add(`{"device":null}x`)
	fake := &fakeBackend{}
	s, _ := withFake(f, fake, fake)
	f.Fuzz(func(t *testing.T, body string) {
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/v1/volumes", strings.NewReader(body)))
		if w.Code != http.StatusOK && w.Code != http.StatusBadRequest {
			t.Fatalf("%q: %d", body, w.Code)
		}
	})
}

// TestStatusWhenPartsFail checks that errors of the backends become problems in the status.
func TestStatusWhenPartsFail(t *testing.T) {
	c, f, _ := serve(t)
	s, err := c.Status(t.Context())
	if err != nil || s.Health == api.HealthCritical && len(s.Problems) == 0 {
		t.Errorf("%+v, %v", s, err)
	}
	f.err = errors.New("the database does not answer")
	s, err = c.Status(t.Context())
	if err != nil || s.Health != api.HealthCritical || !strings.Contains(s.Problems[0].Text, "the database does not answer") {
		t.Errorf("%+v, %v", s, err)
	}
}

func TestMissingServiceIsRefused(t *testing.T) {
	if _, err := New(Options{}); err == nil || !strings.Contains(err.Error(), "Options.Volumes is missing") {
		t.Errorf("error %v", err)
	}
}
