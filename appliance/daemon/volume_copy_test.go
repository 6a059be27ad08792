package daemon

import (
	"os/exec"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

// A copy of a volume's LUN is refused as such, and can be added after following the error's advice.
func TestCopyBesideTheOriginal(t *testing.T) {
	b := newTestNode(t)
	c, ctx := b.start(), t.Context()
	device := b.disk()
	b.exportImage(device)
	_, err := c.CreateImage(ctx, api.CreateImage{Image: "Volume1/kept.img", Size: 1 << 20})
	must(t, err)
	must(t, c.OfflineVolume(ctx, "Volume1", true))
	copied := b.disk()
	if out, err := exec.Command("dd", "if="+device, "of="+copied, "bs=1M", "conv=fsync,sparse").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	_, err = c.OnlineVolume(ctx, "Volume1")
	must(t, err)
	_, err = c.AddVolume(ctx, api.AddVolume{Device: copied, Name: "Copy"})
	apitest.WantRefusal(t, err, api.Refused, "is a copy of volume Volume1", "xfs_admin -U generate "+copied)
	if out, err := exec.Command("xfs_admin", "-U", "generate", copied).CombinedOutput(); err != nil {
		t.Fatalf("what the message advises: %v: %s", err, out)
	}
	_, err = c.AddVolume(ctx, api.AddVolume{Device: copied, Name: "Copy"})
	must(t, err)
	images, err := c.Images(ctx, "Copy")
	must(t, err)
	if len(images) != 2 {
		t.Errorf("%+v", images)
	}
	must(t, c.EjectVolume(ctx, "Copy"))
}
