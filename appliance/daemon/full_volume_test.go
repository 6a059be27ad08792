package daemon

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/store"
	"lunar/datapath/protocol"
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
