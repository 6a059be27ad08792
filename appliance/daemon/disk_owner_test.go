package daemon

import (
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
	before = sectorsWrittenTo(t, device)
	first.start()
	eventually.True(t, "the node names the way on", func() bool {
		return strings.Contains(first.log.String(), "volume replace Volume1 "+device+" --take-over")
	})
	if sectorsWrittenTo(t, device) != before {
		t.Error("the former owner has written to the disk")
	}
	must(t, errorOf(first.client.ReplaceVolume(ctx, "Volume1", api.ReplaceVolume{Device: device, TakeOver: true})))
	must(t, errorOf(first.client.Image(ctx, "Volume1/a.img")))
}

func TestDirtyLogNeedsTakeOver(t *testing.T) {
	b := newTestNode(t)
	b.start()
	for _, fs := range []string{"xfs", "ext4"} {
		add := api.AddVolume{Device: b.disk(), Name: fs}
		must(t, exec.Command("mkfs."+fs, "-q", add.Device).Run())
		const crash = `mount $0 $1 && touch $1/file && xfs_io -x -c "shutdown -f" $1 && umount $1`
		must(t, exec.Command("unshare", "-m", "sh", "-c", crash, add.Device, t.TempDir()).Run())
		for _, r := range []api.AddVolume{add, {Device: add.Device, Format: "xfs", Force: true}} {
			apitest.WantRefusal(t, errorOf(b.client.AddVolume(t.Context(), r)), api.Refused, "not unmounted", "--take-over")
		}
		add.TakeOver = true
		b.addDisk(add, "")
	}
}
