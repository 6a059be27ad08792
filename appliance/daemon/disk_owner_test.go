package daemon

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/internal/eventually"
)

func sectorsWrittenTo(t *testing.T, device string) string {
	stat, err := os.ReadFile("/sys/block/" + filepath.Base(device) + "/stat")
	must(t, err)
	return strings.Fields(string(stat))[6]
}

func TestStandaloneNodeOwnsItsDisk(t *testing.T) {
	first, device := newBackupNode(t, "a.img")
	ctx := t.Context()
	first.stop()
	second := newTestNode(t)
	second.start()
	t.Cleanup(second.stop)
	second.addDisk(api.AddVolume{Device: second.disk(), Name: "Other", Format: "xfs"}, "")
	before := sectorsWrittenTo(t, device)
	for _, r := range []api.AddVolume{{}, {Force: true}, {Format: "xfs", Force: true}} {
		r.Device = device
		apitest.WantRefusal(t, errorOf(second.client.AddVolume(ctx, r)), api.Refused, `node "n1"`, "--take-over")
	}
	erase := api.ReplaceVolume{Device: device, Erase: true, Force: true}
	apitest.WantRefusal(t, errorOf(second.client.ReplaceVolume(ctx, "Other", erase)), api.Refused, "--take-over")
	if sectorsWrittenTo(t, device) != before {
		t.Error("a refusal has written to the disk")
	}
	second.addDisk(api.AddVolume{Device: device, Name: "Taken", TakeOver: true}, "")
	second.stop()

	// The first node returns, and must neither replay the log nor repair.
	first.startWithoutDisk(device)
	must(t, errorOf(first.client.ReplaceVolume(ctx, "Volume1", api.ReplaceVolume{Device: device, TakeOver: true})))
	must(t, errorOf(first.client.Image(ctx, "Volume1/a.img")))
}

// startWithoutDisk starts a node that must refuse the disk of Volume1, and write nothing to it.
func (b *testNode) startWithoutDisk(device string) {
	b.t.Helper()
	refusals := func() int { return strings.Count(b.log.String(), "volume replace Volume1 "+device+" --take-over") }
	before, earlier := sectorsWrittenTo(b.t, device), refusals()
	b.start()
	eventually.True(b.t, "the node names the way on", func() bool { return refusals() > earlier })
	if sectorsWrittenTo(b.t, device) != before {
		b.t.Error("the refused node has written to the disk")
	}
}

// dirtyLog leaves a disk as a machine does that has crashed, or still has it mounted.
func dirtyLog(t *testing.T, device string) {
	const crash = `mount $0 $1 && touch $1/file && xfs_io -x -c "shutdown -f" $1 && umount $1`
	must(t, exec.Command("unshare", "-m", "sh", "-c", crash, device, t.TempDir()).Run())
}

func TestRestoredNodeTakesItsDiskOver(t *testing.T) {
	original, device := newBackupNode(t, "a.img")
	ctx, file := t.Context(), filepath.Join(t.TempDir(), "saved")
	var saved, out bytes.Buffer
	must(t, errorOf(original.client.SaveCluster(ctx, &saved)))
	must(t, os.WriteFile(file, saved.Bytes(), 0o600))
	original.stop()
	restoreOn := func(b *testNode) {
		t.Helper()
		must(t, os.MkdirAll(b.config.StateDir, 0o700))
		if code := restoreFile(ctx, b.config, &commandOptions{restore: file, force: true}, &out, &out); code != exitOK {
			t.Fatalf("exit %d: %s", code, &out)
		}
	}
	wantOnline := func(b *testNode) {
		t.Helper()
		eventually.NoError(t, "the volume is online", func() error {
			return errorOf(b.client.Image(ctx, "Volume1/a.img"))
		})
		b.stop()
	}

	// The lock on its own state directory proves that the node is not running.
	dirtyLog(t, device)
	restoreOn(original)
	original.start()
	wantOnline(original)

	previous := original
	for range 2 { // the file knows nothing of the first spare machine
		spare := newTestNode(t)
		restoreOn(spare)
		spare.start()
		wantOnline(spare)
		previous.startWithoutDisk(device)
		previous.stop()
		previous = spare
	}

	dirtyLog(t, device)
	last := newTestNode(t)
	for range 2 { // a second restore proves nothing about the other machine
		restoreOn(last)
		last.startWithoutDisk(device)
		last.stop()
	}
	last.start()
	must(t, errorOf(last.client.ReplaceVolume(ctx, "Volume1", api.ReplaceVolume{Device: device, TakeOver: true})))
	wantOnline(last)
	previous.startWithoutDisk(device)
}

func TestDirtyLogNeedsTakeOver(t *testing.T) {
	b := newTestNode(t)
	b.start()
	for _, fs := range []string{"xfs", "ext4"} {
		add := api.AddVolume{Device: b.disk(), Name: fs}
		must(t, exec.Command("mkfs."+fs, "-q", add.Device).Run())
		dirtyLog(t, add.Device)
		for _, r := range []api.AddVolume{add, {Device: add.Device, Format: "xfs", Force: true}} {
			apitest.WantRefusal(t, errorOf(b.client.AddVolume(t.Context(), r)), api.Refused, "not unmounted", "--take-over")
		}
		add.TakeOver = true
		b.addDisk(add, "")
	}
}
