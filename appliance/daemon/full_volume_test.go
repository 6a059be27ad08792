package daemon

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/store"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// fillVolume lets neighbours take all free space of the first volume.
func (b *testNode) fillVolume() {
	b.t.Helper()
	att, release := b.daemon.parts.volumes.All()[0].Borrow()
	defer release()
	ctx, name := b.t.Context(), "filler-"+store.NewID()
	must(b.t, att.IO.Create(ctx, name, protocol.CreateOptions{Size: 1 << 30}))
	thin, err := att.IO.OpenImage(ctx, name)
	must(b.t, err)
	space, err := att.IO.Space(ctx)
	must(b.t, err)
	if most := space.Free - 20<<20; most > 0 { // faster than writing
		must(b.t, att.IO.Create(ctx, name+"-large", protocol.CreateOptions{Size: most &^ 4095, Thick: true}))
	}
	var off int64
	for _, n := range []int{1 << 20, 4096} {
		for err = nil; err == nil; off += int64(n) {
			_, err = thin.WriteAt(make([]byte, n), off)
		}
		if !errors.Is(err, unix.ENOSPC) {
			b.t.Fatal(err)
		}
	}
	must(b.t, thin.Close(ctx))
}

// overwrite fills the first size bytes of an image of the first volume with one value.
func (b *testNode) overwrite(path string, size int64, value byte) error {
	att, release := b.daemon.parts.volumes.All()[0].Borrow()
	defer release()
	image, err := att.IO.OpenImage(b.t.Context(), path)
	if err != nil {
		return err
	}
	data := bytes.Repeat([]byte{value}, 1<<20)
	for off := int64(0); off < size && err == nil; off += int64(len(data)) {
		if _, err = image.WriteAt(data, off); err != nil {
			err = fmt.Errorf("at offset %d: %w", off, err)
		}
	}
	return errors.Join(err, image.Close(b.t.Context()))
}

func (b *testNode) download(image string) []byte {
	b.t.Helper()
	var content bytes.Buffer
	begin := func(int64, time.Time) io.Writer { return &content }
	must(b.t, b.daemon.parts.transfers.Download(b.t.Context(), image, false, begin))
	return content.Bytes()
}

func TestSnapshotIsExportedFromAFullVolume(t *testing.T) {
	const size = 4 << 20
	b, _ := newBackupNode(t)
	ctx := t.Context()
	_, err := b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/a", Size: size})
	must(t, err)
	must(t, b.overwrite("a", size/2, 1))
	formats := []api.SnapshotFormat{api.FormatCopyBeforeWrite, api.FormatReflink}
	for _, format := range formats {
		_, err = b.client.SetSnapshotFormat(ctx, "Volume1", api.SetSnapshotFormat{Format: format})
		must(t, err)
		order := api.CreateSnapshot{Images: []string{"Volume1/a"}, Name: string(format), Wait: true}
		_, err = b.client.CreateSnapshot(ctx, order)
		must(t, err)
	}
	must(t, b.overwrite("a", size, 2))
	b.fillVolume()
	want := append(bytes.Repeat([]byte{1}, size/2), make([]byte, size/2)...)
	for _, format := range formats {
		if !bytes.Equal(b.download("Volume1/a@"+string(format)), want) {
			t.Errorf("the %s snapshot has another content", format)
		}
		must(t, b.client.DeleteSnapshot(ctx, "Volume1@"+string(format), true))
	}
}

func eachSnapshotFormat(t *testing.T, test func(*testing.T, api.SnapshotFormat)) {
	for _, format := range []api.SnapshotFormat{api.FormatCopyBeforeWrite, api.FormatReflink} {
		t.Run(string(format), func(t *testing.T) { test(t, format) })
	}
}

const thickSize = 48 << 20

// createThick makes a thick image of ones on the first volume, whose snapshots get that format.
func (b *testNode) createThick(path string, format api.SnapshotFormat) {
	b.t.Helper()
	_, err := b.client.SetSnapshotFormat(b.t.Context(), "Volume1", api.SetSnapshotFormat{Format: format})
	must(b.t, err)
	_, err = b.client.CreateImage(b.t.Context(), api.CreateImage{Image: "Volume1/" + path, Size: thickSize, Thick: true})
	must(b.t, err)
	must(b.t, b.overwrite(path, thickSize, 1))
}

func (b *testNode) wantFilled(image string, value byte) {
	b.t.Helper()
	if !bytes.Equal(b.download(image), bytes.Repeat([]byte{value}, thickSize)) {
		b.t.Errorf("%s is not filled with %d", image, value)
	}
}

func (b *testNode) deleteFillers() {
	b.t.Helper()
	all, err := b.client.Images(b.t.Context(), "Volume1")
	must(b.t, err)
	for _, im := range all {
		if strings.HasPrefix(im.Path, "filler-") {
			must(b.t, b.client.DeleteImage(b.t.Context(), "Volume1/"+im.Path, true))
		}
	}
	b.awaitFree(4 * thickSize)
}

func (b *testNode) freeSpace() int64 {
	att, release := b.daemon.parts.volumes.All()[0].Borrow()
	defer release()
	space, err := att.IO.Space(b.t.Context())
	must(b.t, err)
	return space.Free
}

func (b *testNode) awaitFree(least int64) {
	b.t.Helper()
	eventually.True(b.t, "free space", func() bool { return b.freeSpace() >= least })
}

func TestThickImageOutranksBackups(t *testing.T) {
	eachSnapshotFormat(t, func(t *testing.T, format api.SnapshotFormat) {
		b, _ := newBackupNode(t, "other")
		ctx, order := t.Context(), api.RunBackup{Volume: "Volume1", To: t.TempDir()}
		b.createThick("a", format)
		b.runBackups(order, 1)
		_, err := b.client.ChangeImage(ctx, "Volume1/a", api.ChangeImage{Name: "Volume1/renamed"})
		must(t, err)
		_, err = b.client.BeginBackup(ctx, api.BeginBackup{Volume: "Volume1"})
		must(t, err)
		b.fillVolume()
		must(t, b.overwrite("renamed", thickSize, 2))

		b.deleteFillers()
		b.wantFilled("Volume1/renamed", 2)
		for _, f := range b.runBackups(order, 1)[0].Images {
			if f.Full != (f.Image == "Volume1/renamed") {
				t.Errorf("%+v", f)
			}
		}
	})
}

func TestThickImageOutranksUnpinnedPoints(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	ctx := t.Context()
	near.createThick("vm/a", api.FormatCopyBeforeWrite)
	near.createReplica(pausedReplica())
	point := near.runReplica()
	near.fillVolume()
	apitest.WantRefusal(t, near.client.PinReplicaPoint(ctx, "vm", point.Name), api.Full, "thick image vm/a")
	near.deleteFillers()
	must(t, near.client.PinReplicaPoint(ctx, "vm", point.Name))
	near.stop()
	near.start()
	eventually.NoError(t, "the volume", func() error { _, err := near.client.Images(ctx, "Volume1"); return err })
	near.fillVolume()
	must(t, near.overwrite("vm/a", thickSize, 3))
	near.deleteFillers()
	must(t, near.client.UnpinReplicaPoint(ctx, "vm", point.Name))
	eventually.True(t, "the reserve is freed", func() bool {
		space, err := near.client.VolumeSpace(ctx, "Volume1")
		return err == nil && space.SnapshotReserve == 0
	})

	near.runReplica()
	near.fillVolume()
	must(t, near.overwrite("vm/a", thickSize, 2))
	near.deleteFillers()
	near.runReplica()
	test, err := far.client.TestReplica(ctx, "vm", api.TestReplica{})
	must(t, err)
	far.wantFilled(test.Images[slices.IndexFunc(test.Images, func(s string) bool { return strings.HasSuffix(s, "/a") })], 2)
}

func TestSnapshotOfThickImageReservesSpace(t *testing.T) {
	eachSnapshotFormat(t, func(t *testing.T, format api.SnapshotFormat) {
		b, _ := newBackupNode(t)
		ctx := t.Context()
		b.createThick("a", format)
		free := b.freeSpace()
		order := api.CreateSnapshot{Images: []string{"Volume1/a"}, Name: "s", Wait: true}
		_, err := b.client.CreateSnapshot(ctx, order)
		must(t, err)
		if space, err := b.client.VolumeSpace(ctx, "Volume1"); err != nil || space.SnapshotReserve < thickSize {
			t.Errorf("%+v, %v", space, err)
		}
		for _, size := range []int64{thickSize / 3, 2 * thickSize / 3, thickSize} {
			b.fillVolume()
			must(t, b.overwrite("a", size, 2))
			b.stop()
			b.start()
			eventually.NoError(t, "the volume", func() error { _, err := b.client.Images(ctx, "Volume1"); return err })
		}
		b.wantFilled("Volume1/a@s", 1)

		b.deleteFillers()
		must(t, b.client.DeleteSnapshot(ctx, "Volume1@s", true))
		b.awaitFree(free - 1<<20)
		att, release := b.daemon.parts.volumes.All()[0].Borrow()
		defer release()
		must(t, att.IO.Create(ctx, "large", protocol.CreateOptions{Size: (free - thickSize) &^ 4095, Thick: true}))
		_, err = b.client.CreateSnapshot(ctx, order)
		apitest.WantRefusal(t, err, api.Full, "thick image a", "free another")

		// Release 0.8 has made images without the mark. Their snapshots are never refused.
		unmark := protocol.AttributeChange{Name: protocol.ThickAttribute, Remove: true}
		must(t, att.IO.ChangeAttribute(ctx, "a", 0, unmark))
		_, err = b.client.CreateSnapshot(ctx, order)
		must(t, errors.Join(err, att.IO.Delete(ctx, "large")))
		b.awaitFree(free - 1<<20)
		order.Name = "t"
		_, err = b.client.CreateSnapshot(ctx, order)
		must(t, err)
		b.fillVolume()
		must(t, b.overwrite("a", thickSize, 3))
		b.wantFilled("Volume1/a@t", 2)
	})
}
