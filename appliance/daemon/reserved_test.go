package daemon

import (
	"errors"
	"syscall"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/service/clusterfs"
	"lunar/datapath/protocol"
)

// The contents of Lunar's reserved folders are neither listed nor accessible.
func TestReservedPaths(t *testing.T) {
	b, ns, v := newTree(t)
	ctx := t.Context()
	att, release := v.Borrow()
	must(t, att.IO.Create(ctx, ".transfer/n1/1/half.img", protocol.CreateOptions{Size: 4096}))
	release()
	all, err := ns.List(ctx, v.ID, "")
	if err != nil || len(all) != 1 || all[0].Path != "disk.img" {
		t.Errorf("%+v %v", all, err)
	}
	images, err := b.client.Images(ctx, "Volume1")
	if err != nil || len(images) != 1 {
		t.Errorf("%+v %v", images, err)
	}
	for _, path := range []string{".transfer", ".transfer/n1", ".transfer/n1/1/half.img", ".transfer/none"} {
		if _, err := ns.Stat(ctx, v.ID, path); !errors.Is(err, syscall.ENOENT) {
			t.Errorf("stat %s: %v", path, err)
		}
		if err := ns.Make(ctx, v.ID, path, clusterfs.NewFile{Mode: syscall.S_IFDIR}); !errors.Is(err, syscall.EPERM) {
			t.Errorf("create %s: %v", path, err)
		}
		if err := ns.Rename(ctx, v.ID, "disk.img", path, false); !errors.Is(err, syscall.EPERM) {
			t.Errorf("rename to %s: %v", path, err)
		}
		_, err := ns.List(ctx, v.ID, path)
		for what, err := range map[string]error{"list": err, "rename": ns.Rename(ctx, v.ID, path, "x", false),
			"delete":    ns.Delete(ctx, v.ID, path),
			"chmod":     ns.Change(ctx, v.ID, path, 0, clusterfs.Change{}),
			"set xattr": ns.SetAttribute(ctx, v.ID, path, 0, clusterfs.Attribute{Name: "user.x"})} {
			if !errors.Is(err, syscall.ENOENT) {
				t.Errorf("%s %s: %v", what, path, err)
			}
		}
	}
	for _, path := range []string{".transfer", ".transfer/x", ".lunar", ".lunar/snapshots/x",
		"../x", "a/../../x", "/x", "a//b", ".", "lost+found/x"} {
		_, err := b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/" + path, Size: 4096})
		apitest.WantRefusal(t, err, api.Invalid)
		_, err = b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/" + path, From: "Volume1/disk.img"})
		apitest.WantRefusal(t, err, api.Invalid)
		_, err = b.client.ChangeImage(ctx, "Volume1/disk.img", api.ChangeImage{Name: "Volume1/" + path})
		// Busy is for an image that a LUN maps.
		if code := api.CodeOf(err); err == nil || code != api.Invalid && code != api.Busy {
			t.Errorf("rename to %s: %v", path, err)
		}
	}
	_, err = b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/disk.img", Size: 4096})
	apitest.WantRefusal(t, err, api.Exists)
	_, err = b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/disk.img/x", Size: 4096})
	apitest.WantRefusal(t, err, api.Invalid)
	_, err = b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/.transferred/x", Size: 4096})
	must(t, err)
}
