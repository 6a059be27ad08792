package daemon

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/internal/eventually"
)

// hookLog is a file to which an image's hook appends a line per phase.
type hookLog struct {
	t    *testing.T
	file string
}

func newHookLog(t *testing.T) *hookLog {
	t.Helper()
	t.Setenv("GORACE", "atexit_sleep_ms=0") // of the processes that run hooks
	return &hookLog{t, filepath.Join(t.TempDir(), "told")}
}

func (h *hookLog) echoCommand(words string) string { return fmt.Sprintf("echo %s >>%s", words, h.file) }

// hook returns a hook for disk.img that logs its invocations.
func (h *hookLog) hook() api.Hook {
	words := h.echoCommand("$LUNAR_PHASE $LUNAR_SNAPSHOT $LUNAR_RESULT")
	return api.Hook{Image: "Volume1/disk.img", Before: words, After: words, LimitNS: int64(time.Minute)}
}

func (h *hookLog) contents() string {
	text, _ := os.ReadFile(h.file)
	return strings.ReplaceAll(strings.TrimSpace(string(text)), "\n", ", ")
}

func (h *hookLog) expect(want string) {
	h.t.Helper()
	if got := h.contents(); got != want {
		h.t.Errorf("the hooks wrote %q, want %q", got, want)
	}
	_ = os.Remove(h.file)
}

func (b *testNode) snapshot(name string, noHooks bool) (api.SnapshotSet, error) {
	return b.client.CreateSnapshot(b.t.Context(), api.CreateSnapshot{Images: []string{"Volume1/disk.img"}, Name: name, NoHooks: noHooks})
}

// checkNoSnapshot asserts that there is no snapshot of that name.
func (b *testNode) checkNoSnapshot(name string) {
	b.t.Helper()
	all, err := b.client.Snapshots(b.t.Context(), "Volume1")
	must(b.t, err)
	for _, s := range all {
		if s.Name == name {
			b.t.Errorf("there is a snapshot %s", name)
		}
	}
}

func TestHooks(t *testing.T) {
	b := newTestNode(t)
	b.start()
	b.exportImage(b.disk())
	ctx := t.Context()
	h := newHookLog(t)
	_, err := b.client.Hook(ctx, "Volume1/disk.img")
	apitest.WantRefusal(t, err, api.NotFound, "has no hook", "lunarctl image hook")
	b.badHooks()

	set, err := b.client.SetHook(ctx, h.hook())
	must(t, err)
	if shown, err := b.client.Hook(ctx, "Volume1/disk.img"); err != nil || shown != set || shown.Node != "n1" {
		t.Errorf("%+v %v, want %+v", shown, err, set)
	}
	b.restart()
	taken, err := b.snapshot("s1", false)
	if err != nil || taken.Hooks != 1 || len(taken.Warnings) != 0 {
		t.Errorf("%+v %v", taken, err)
	}
	h.expect("before s1, after s1 taken")
	_, err = b.snapshot("s1", false)
	apitest.WantRefusal(t, err, api.Exists)
	h.expect("before s1, after s1 failed")
	_, err = b.snapshot("s2", true)
	must(t, err)
	h.expect("")
	b.checkBackupHooks(h)
	b.failingHooks(h)
	must(t, b.client.ClearHook(ctx, "Volume1/disk.img"))
	apitest.WantRefusal(t, b.client.ClearHook(ctx, "Volume1/disk.img"), api.NotFound)
}

// checkBackupHooks checks that a backup runs the hook unless hooks are turned off.
func (b *testNode) checkBackupHooks(h *hookLog) {
	b.t.Helper()
	for _, row := range []struct {
		begin api.BeginBackup
		want  string
	}{
		{api.BeginBackup{Volume: "Volume1", Snapshot: "b1"}, "before b1, after b1 taken"},
		{api.BeginBackup{Volume: "Volume1", Snapshot: "b2", NoHooks: true}, ""},
	} {
		_, err := b.client.BeginBackup(b.t.Context(), row.begin)
		must(b.t, err)
		h.expect(row.want)
		must(b.t, b.client.EndBackup(b.t.Context(), "Volume1"))
	}
}

func (b *testNode) badHooks() {
	b.t.Helper()
	for _, row := range []struct {
		hook api.Hook
		code api.Code
	}{
		{api.Hook{Image: "Volume1/disk.img"}, api.Invalid},
		{api.Hook{Image: "Volume1/disk.img", Before: "x", LimitNS: 1}, api.Invalid},
		{api.Hook{Image: "Volume1/disk.img", Agent: "relative"}, api.Invalid},
		{api.Hook{Image: "Volume1/disk.img", Before: "x", Node: "n9"}, api.NotFound},
		{api.Hook{Image: "Volume1/none.img", Before: "x"}, api.NotFound},
		{api.Hook{Image: "Volume2/disk.img", Before: "x"}, api.NotFound},
	} {
		_, err := b.client.SetHook(b.t.Context(), row.hook)
		apitest.WantRefusal(b.t, err, row.code)
	}
}

// failingHooks makes each step of a hook fail in turn.
func (b *testNode) failingHooks(h *hookLog) {
	b.t.Helper()
	ctx := b.t.Context()
	failing := h.hook()
	failing.Before += "; echo the database does not stop; false"
	_, err := b.client.SetHook(ctx, failing)
	must(b.t, err)
	_, err = b.snapshot("s3", false)
	apitest.WantRefusal(b.t, err, api.Refused, "exit status 1", "--test", "--no-hooks")
	h.expect("before s3, after s3 failed")
	b.checkNoSnapshot("s3")

	failing = h.hook()
	failing.After += "; false"
	_, err = b.client.SetHook(ctx, failing)
	must(b.t, err)
	taken, err := b.snapshot("s4", false)
	if err != nil || len(taken.Warnings) != 1 || !strings.Contains(taken.Warnings[0], "the hook after the snapshot failed") {
		b.t.Errorf("%+v %v", taken, err)
	}
	h.expect("before s4, after s4 taken")
}

// A hook is renamed and deleted with its image.
func TestHookFollowsItsImage(t *testing.T) {
	b := newTestNode(t)
	b.start()
	b.exportImage(b.disk())
	ctx := t.Context()
	_, err := b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/a.img", Size: 1 << 20})
	must(t, err)
	_, err = b.client.SetHook(ctx, api.Hook{Image: "Volume1/a.img", After: "true"})
	must(t, err)
	_, err = b.client.ChangeImage(ctx, "Volume1/a.img", api.ChangeImage{Name: "Volume1/b.img"})
	must(t, err)
	_, err = b.client.Hook(ctx, "Volume1/a.img")
	apitest.WantRefusal(t, err, api.NotFound)
	_, err = b.client.Hook(ctx, "Volume1/b.img")
	must(t, err)
	must(t, b.client.DeleteImage(ctx, "Volume1/b.img", true))
	_, err = b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/b.img", Size: 1 << 20})
	must(t, err)
	_, err = b.client.Hook(ctx, "Volume1/b.img")
	apitest.WantRefusal(t, err, api.NotFound)
}

// TestDaemonKilledWithinAHook kills lunard while a hook has paused an application. The application
// must resume at once, and the next lunard must report it.
func TestDaemonKilledWithinAHook(t *testing.T) {
	p := newProcess(t)
	device := disk(t)
	p.start(nil, nil)
	c, h := p.client(), newHookLog(t)
	ctx := t.Context()
	_, err := c.AddVolume(ctx, api.AddVolume{Device: device, Format: "xfs"})
	must(t, err)
	_, err = c.CreateImage(ctx, api.CreateImage{Image: "Volume1/disk.img", Size: 1 << 20})
	must(t, err)
	stopped, killed := h.hook(), filepath.Join(t.TempDir(), "killed")
	stopped.Before += "; until [ -e " + killed + " ]; do sleep 0.05; done"
	_, err = c.SetHook(ctx, stopped)
	must(t, err)
	failed := make(chan error, 1)
	go func() {
		_, err := c.CreateSnapshot(context.WithoutCancel(ctx), api.CreateSnapshot{Images: []string{"Volume1/disk.img"}, Name: "s"})
		failed <- err
	}()
	eventually.True(t, "the hook before", func() bool { return h.contents() != "" })
	must(t, p.cmd.Process.Kill())
	if err := <-failed; err == nil {
		t.Error("a snapshot of a daemon that was killed")
	}
	must(t, os.WriteFile(killed, nil, 0o600))
	_ = p.wait(10 * time.Second) // for the hook too, which shares its log
	c.Close()
	eventually.True(t, "the hook after", func() bool { return h.contents() == "before s, after s unknown" })
	p.start(nil, nil)
	c = p.client()
	defer c.Close()
	eventually.True(t, "the log tells of the hook", func() bool {
		found := false
		err := c.Log(ctx, "", false, func(e api.Event) error {
			found = found || e.Kind == "snapshot.hook" && strings.Contains(e.Text, "the daemon had stopped")
			return nil
		})
		return err == nil && found
	})
	h.expect("before s, after s unknown")
	must(t, p.cmd.Process.Signal(os.Interrupt))
	must(t, p.wait(20*time.Second))
}

// A snapshot taken on one node runs a hook on another.
func TestHookOfAnotherNode(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	defer c.stop()
	first, second := c.all[0], c.all[1]
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	_, err := first.client.AddVolume(ctx, api.AddVolume{Device: c.loops[0].Path, Format: "xfs", AllowUnfenced: true})
	must(t, err)
	_, err = first.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/disk.img", Size: 1 << 20})
	must(t, err)
	h := newHookLog(t)
	there := h.hook()
	there.Node = "n2"
	there.Before += "; " + h.echoCommand("$PPID") // of the node's own keeper
	_, err = first.client.SetHook(ctx, there)
	must(t, err)
	eventually.True(t, "the volume is on both nodes", func() bool {
		_, err := second.client.Image(ctx, "Volume1/disk.img")
		return err == nil
	})
	taken, err := first.snapshot("s1", false)
	if err != nil || taken.Hooks != 1 || len(taken.Warnings) != 0 {
		t.Errorf("%+v %v", taken, err)
	}
	if told := h.contents(); !strings.HasPrefix(told, "before s1, ") || !strings.HasSuffix(told, "after s1 taken") {
		t.Error(told)
	}
	_ = os.Remove(h.file)
	there.Before = "echo it does not stop; false"
	_, err = second.client.SetHook(ctx, there)
	must(t, err)
	_, err = first.snapshot("s2", false)
	apitest.WantRefusal(t, err, api.Refused, "before the snapshot failed: exit status 1", "node n2")
	if strings.Contains(err.Error(), "it does not stop") {
		t.Error("the refusal quotes the hook:", err)
	}
	h.expect("after s2 failed")
	first.checkNoSnapshot("s2")

	tested, err := first.client.TestHook(ctx, there.Image)
	must(t, err)
	if tested.Node != "n2" || len(tested.Steps) != 2 || tested.Steps[0].Output != "it does not stop" ||
		tested.Steps[0].Failure == "" || tested.Steps[1].Failure != "" {
		t.Errorf("%+v", tested)
	}
	h.expect("after hook-test failed")
}
