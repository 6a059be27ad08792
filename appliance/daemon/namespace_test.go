package daemon

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/events"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/clusterfs"
	"lunar/appliance/service/clusterfs/content"
	"lunar/datapath/protocol"
	"lunar/datapath/wire/nbd"
)

// newTree returns a node that exports an image, its file tree, and the image's volume.
func newTree(t *testing.T) (*testNode, *content.Tree, *volumes.Volume) {
	t.Helper()
	b := newTestNode(t)
	b.start()
	b.exportImage(b.disk())
	v, err := b.daemon.parts.volumes.ByName("Volume1")
	must(t, err)
	return b, b.daemon.parts.files, v
}

// A folder cannot be renamed while a LUN maps an image in it. A later rename moves the image's hook
// along.
func TestRenameFolder(t *testing.T) {
	b, ns, v := newTree(t)
	ctx := t.Context()
	_, err := b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/dir/deep/a.img", Size: 1 << 20})
	must(t, err)
	_, err = b.client.SetHook(ctx, api.Hook{Image: "Volume1/dir/deep/a.img", Before: "true"})
	must(t, err)
	lun, err := b.client.Map(ctx, iqn, api.Map{Image: "Volume1/dir/deep/a.img"})
	must(t, err)
	for _, from := range []string{"dir", "dir/deep", "dir/deep/a.img"} {
		if err := ns.Rename(ctx, v.ID, from, "moved", true); !errors.Is(err, syscall.EBUSY) {
			t.Errorf("rename %s: %v", from, err)
		}
	}
	must(t, b.client.Unmap(ctx, iqn, lun.Number))
	must(t, ns.Rename(ctx, v.ID, "dir", "moved", true))
	hook, err := b.client.Hook(ctx, "Volume1/moved/deep/a.img")
	if err != nil || hook.Before != "true" {
		t.Errorf("%+v %v", hook, err)
	}
	_, err = b.client.Hook(ctx, "Volume1/dir/deep/a.img")
	apitest.WantRefusal(t, err, api.NotFound)
	if err := ns.Delete(ctx, v.ID, "moved"); !errors.Is(err, syscall.ENOTEMPTY) {
		t.Errorf("delete a full folder: %v", err)
	}
	must(t, ns.Delete(ctx, v.ID, "moved/deep/a.img"))
	must(t, ns.Delete(ctx, v.ID, "moved/deep"))
}

// A file whose size is not a whole number of sectors cannot be mapped, but a mapped image that gets
// such a size stays mapped. A program can cause that before a starting node has opened its LUNs.
func TestOddSizes(t *testing.T) {
	b, ns, v := newTree(t)
	ctx := t.Context()
	must(t, ns.Make(ctx, v.ID, "notes", clusterfs.NewFile{Mode: syscall.S_IFREG | 0o600}))
	must(t, ns.Resize(ctx, v.ID, "notes", 1000))
	_, err := b.client.Map(ctx, iqn, api.Map{Image: "Volume1/notes"})
	apitest.WantRefusal(t, err, api.Invalid, "1000 is not a multiple of 512", "--size 1024")
	_, err = b.client.ChangeImage(ctx, "Volume1/notes", api.ChangeImage{Size: 1001})
	apitest.WantRefusal(t, err, api.Invalid, "1001")
	_, err = b.client.ChangeImage(ctx, "Volume1/notes", api.ChangeImage{Size: 1024})
	must(t, err)
	lun, err := b.client.Map(ctx, iqn, api.Map{Image: "Volume1/notes"})
	must(t, err)
	must(t, ns.Resize(ctx, v.ID, "notes", 1700))
	must(t, b.client.Unmap(ctx, iqn, lun.Number))
	must(t, ns.Resize(ctx, v.ID, "notes", 100))
	must(t, b.daemon.parts.volumes.With("Volume1", func(_ *volumes.Volume, att *volumes.Attachment) error {
		_, err := b.daemon.parts.exports.OpenUnit(ctx, att, records.LUN{VolumeID: v.ID, Path: "notes",
			NAA: "3000000000000001", Serial: "3000000000000001"})
		apitest.WantRefusal(t, err, api.Refused, "smaller than one sector")
		return nil
	}))
}

// TestExportAfterItsTerm reads, after the term has ended, a range that the image gained since the
// connection was opened. The read must fail as stale, so that it is retried on the next
// coordinator. An out-of-range error would be final.
func TestExportAfterItsTerm(t *testing.T) {
	b, ns, v := newTree(t)
	ctx := t.Context()
	must(t, ns.Make(ctx, v.ID, "notes", clusterfs.NewFile{Mode: syscall.S_IFREG | 0o600}))
	st, err := ns.Stat(ctx, v.ID, "notes")
	must(t, err)
	im, err := ns.Open(ctx, v.ID, "notes")
	must(t, err)
	export, err := b.daemon.parts.failover.OpenNBDExport(ctx, nbd.Name{Volume: v.ID, Image: protocol.ImageID(st.ID)}.String(), nbd.Peer{})
	must(t, err)
	must(t, ns.Resize(ctx, v.ID, "notes", 1<<20))
	must(t, im.Close(ctx))
	b.stop()
	if size := export.Size(); size < 1<<20 {
		t.Errorf("the export ends at %d", size)
	}
	if err := export.Read(ctx, make([]byte, 512), 1<<19); !errors.Is(err, protocol.ErrStale) {
		t.Error(err)
	}
	must(t, export.Status(ctx, 0, 1<<20, func(e nbd.Extent) bool {
		if e.Zero { // a copying tool would skip the range
			t.Errorf("%d bytes are said to be zeroes", e.Len)
		}
		return true
	}))
}

// TestProgramsDoNotFillTheLog creates and deletes more files than the operation log's rate limit
// admits.
func TestProgramsDoNotFillTheLog(t *testing.T) {
	b, ns, v := newTree(t)
	ctx := t.Context()
	for i := range events.RateEvents {
		name := fmt.Sprintf("%d.img", i)
		must(t, ns.Make(ctx, v.ID, name, clusterfs.NewFile{Mode: syscall.S_IFREG | 0o600}))
		must(t, ns.Delete(ctx, v.ID, name))
	}
	b.daemon.parts.events.RecordAsync(ctx, records.Event{Kind: "last"})
	told, last := 0, errors.New("the last event")
	err := b.client.Log(ctx, "", true, func(e api.Event) error {
		if e.Kind == "last" {
			return last
		}
		if strings.HasPrefix(e.Text, "image Volume1/") && strings.Contains(e.Text, ".img was ") {
			told++
		}
		return nil
	})
	if !errors.Is(err, last) || told < events.RateEvents/2 || told > events.RateEvents+2 {
		t.Errorf("%d of %d changes are in the cluster's log: %v", told, 2*events.RateEvents, err)
	}
}
