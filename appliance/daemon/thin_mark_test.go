package daemon

import (
	"os/exec"
	"strings"
	"testing"

	"lunar/appliance/api"
)

func TestCloneIsThickOrThinAsItsSource(t *testing.T) {
	const size = 1 << 20
	b, _ := newBackupNode(t)
	ctx, to := t.Context(), t.TempDir()
	kinds := []string{"thick", "thin"}
	for _, kind := range kinds {
		image := "Volume1/" + kind
		_, err := b.client.CreateImage(ctx, api.CreateImage{Image: image, Size: size, Thick: kind == "thick"})
		must(t, err)
	}
	b.fillWithZeroes("thin", size)
	both := []string{"Volume1/thick", "Volume1/thin"}
	_, err := b.client.CreateSnapshot(ctx, api.CreateSnapshot{Images: both, Name: "s"})
	must(t, err)
	for _, kind := range kinds {
		for clone, from := range map[string]string{"-clone": "", "-past": "@s"} {
			image := "Volume1/" + kind
			_, err := b.client.CreateImage(ctx, api.CreateImage{Image: image + clone, From: image + from})
			must(t, err)
		}
	}
	b.runBackups(api.RunBackup{Volume: "Volume1", To: to}, 1)
	all, err := b.client.Images(ctx, "Volume1")
	must(t, err)
	for _, im := range all {
		if im.Allocated < size {
			t.Fatalf("not wholly allocated: %+v", im)
		}
		must(t, b.client.DeleteImage(ctx, "Volume1/"+im.Path, true))
	}
	plan, err := b.client.RestoreVolume(ctx, api.RestoreVolume{Volume: "Volume1", From: to, DryRun: true})
	if must(t, err); len(plan.Images) != 6 {
		t.Fatalf("%+v", plan)
	}
	for _, im := range plan.Images {
		if im.Thick != strings.Contains(im.Image, "thick") {
			t.Errorf("%+v", im)
		}
	}
}

// The attributes of a resized image do not fit into such an inode, and take a block.
func TestAttributesAreNoData(t *testing.T) {
	b := newTestNode(t)
	b.start()
	ctx, path := t.Context(), b.disk()
	must(t, exec.Command("mkfs.ext4", "-q", "-b", "4096", "-I", "256", path).Run())
	b.addDisk(api.AddVolume{Device: path}, "")
	_, err := b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/a.img", Size: 1 << 20})
	must(t, err)
	_, err = b.client.ChangeImage(ctx, "Volume1/a.img", api.ChangeImage{Size: 2 << 20})
	must(t, err)
	must(t, b.client.DeleteImage(ctx, "Volume1/a.img", false))
}

func (b *testNode) fillWithZeroes(path string, size int) {
	att, release := b.daemon.parts.volumes.All()[0].Borrow()
	defer release()
	image, err := att.IO.OpenImage(b.t.Context(), path)
	must(b.t, err)
	_, err = image.WriteAt(make([]byte, size), 0)
	must(b.t, err)
	must(b.t, image.Close(b.t.Context()))
}
