package daemon

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/filesystem"
	"lunar/internal/eventually"
)

// newFragmentedDisk returns a disk with the image disk.img, which has too many extents to be read at once.
func newFragmentedDisk(t *testing.T) *faultyDisk {
	d := newFaultyDisk(t)
	d.mount(t)
	f, err := os.Create(filepath.Join(d.folder, "disk.img"))
	must(t, err)
	must(t, f.Truncate(64<<20))
	for i := range int64(filesystem.FewExtents + 100) {
		_, err := f.WriteAt(make([]byte, 4096), i*8192)
		must(t, err)
	}
	must(t, f.Close())
	d.unmount(t)
	return d
}

func (b *testNode) awaitProblemOfKind(kind, text string) {
	b.t.Helper()
	eventually.True(b.t, "the problem "+kind, func() bool {
		s, err := b.client.Status(b.t.Context())
		return err == nil && slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
			return p.Kind == kind && strings.Contains(p.Text, text)
		})
	})
}

// While the new coordinator is stuck in one image's extent map, the volume serves its other images and says what waits.
// The next move waits for that read, and not in a state that stops I/O.
func TestMoveBesideColdImage(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	d := newFragmentedDisk(t)
	c := newTestClusterOn(t, d.File, 2)
	defer c.stop()
	defer d.Heal(t)
	first, ctx := c.all[0], t.Context()
	_, err := first.client.AddVolume(ctx, api.AddVolume{Device: c.loops[0].Path, AllowUnfenced: true})
	must(t, err)
	_, err = first.client.MoveVolume(ctx, "Volume1", "n1")
	must(t, err)
	_, imageErr := first.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/small", Size: 64 << 20})
	_, targetErr := first.client.CreateTarget(ctx, iqn)
	_, mapErr := first.client.Map(ctx, iqn, api.Map{Image: "Volume1/disk.img"})
	must(t, errors.Join(imageErr, targetErr, mapErr))
	writeSmall := func(off int64) {
		must(t, first.withAttachment(func(att *volumes.Attachment) error {
			im, err := att.IO.OpenImage(ctx, "small")
			if err != nil {
				return err
			}
			_, err = im.WriteAt(make([]byte, 4096), off)
			return errors.Join(err, im.Close(ctx))
		}))
	}
	must(t, qemuIO(t, first.portal(), "", "write -P 1 0 4k"))

	d.Set(t, faultdisk.Faults{Hold: "BMA3"}) // the blocks of extent maps
	_, err = first.client.MoveVolume(ctx, "Volume1", "n2")
	must(t, err)
	writeSmall(0)
	first.awaitProblemOfKind("image-loading", "Volume1/disk.img")
	moved, host := make(chan error, 1), make(chan error, 1)
	go func() { _, err := first.client.MoveVolume(ctx, "Volume1", "n1"); moved <- err }()
	first.awaitProblemOfKind("handover-waiting", "disk.img")
	go func() { host <- qemuIO(t, first.portal(), "", "read -P 1 0 4k", "write -P 2 0 4k", "read -P 2 0 4k") }()
	writeSmall(8 << 20)
	if len(moved)+len(host) > 0 {
		t.Error("the move or the host's I/O has not waited")
	}

	d.Heal(t)
	must(t, errors.Join(<-moved, <-host))
	must(t, first.client.Log(ctx, "", false, func(e api.Event) error {
		if e.Kind == "node.fenced" || e.Kind == "coordinator.lost" {
			t.Error(e.Text)
		}
		return nil
	}))
}
