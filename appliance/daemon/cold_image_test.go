package daemon

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/filesystem"
	"lunar/datapath/volume"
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

func (b *testNode) hasProblemOfKind(kind, text string) bool {
	s, err := b.client.Status(b.t.Context())
	return err == nil && slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
		return p.Kind == kind && strings.Contains(p.Text, text)
	})
}

func (b *testNode) awaitProblemOfKind(kind, text string) {
	b.t.Helper()
	eventually.True(b.t, "the problem "+kind, func() bool { return b.hasProblemOfKind(kind, text) })
}

// coldCluster has two nodes. n2 coordinates Volume1, and is stuck in the extent map of disk.img, which is LUN 0.
type coldCluster struct {
	*testCluster
	disk *faultyDisk
}

func runOnColdCluster(t *testing.T, test func(c coldCluster)) {
	if !inOwnProcess(t) {
		return
	}
	d, held := newFragmentedDisk(t), faultdisk.Faults{Hold: "BMA3"} // the blocks of extent maps
	c := newTestClusterOn(t, d.File, 2)
	defer c.stop()
	defer d.Heal(t)
	first, ctx := c.all[0], t.Context()
	_, err := first.client.AddVolume(ctx, api.AddVolume{Device: c.loops[0].Path, AllowUnfenced: true})
	must(t, err)
	_, err = first.client.MoveVolume(ctx, "Volume1", "n2")
	must(t, err)
	d.Set(t, held) // the first map must store the identity all the same
	_, imageErr := first.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/small", Size: 64 << 20})
	_, targetErr := first.client.CreateTargetFor(ctx, iqn, api.AllInitiators)
	_, mapErr := first.client.Map(ctx, iqn, api.Map{Image: "Volume1/disk.img"})
	must(t, errors.Join(imageErr, targetErr, mapErr, first.withAttachment(func(att *volumes.Attachment) error {
		_, err := att.IO.Attribute(ctx, "disk.img", coordinator.DiskAttribute)
		return err
	})))
	eventually.True(t, "a held read", func() bool { return d.Outcome(t).Matched > 0 })
	d.Heal(t)
	_, err = first.client.MoveVolume(ctx, "Volume1", "n1")
	must(t, err)
	must(t, qemuIO(t, first.portal(), "", "write -P 1 0 4k"))

	coordinator.AllMapReadsAreLong.Store(true)
	d.Set(t, held)
	_, err = first.client.MoveVolume(ctx, "Volume1", "n2")
	must(t, err)
	first.awaitProblemOfKind("image-loading", "Volume1/disk.img")
	test(coldCluster{c, d})
	must(t, first.client.Log(ctx, "", false, func(e api.Event) error {
		if e.Kind == "node.fenced" || e.Kind == "coordinator.lost" {
			t.Error(e.Text)
		}
		return nil
	}))
}

func (c coldCluster) writeSmall(t *testing.T, off int64) {
	must(t, c.all[0].withAttachment(func(att *volumes.Attachment) error {
		im, err := att.IO.OpenImage(t.Context(), "small")
		if err != nil {
			return err
		}
		_, err = im.WriteAt(make([]byte, 4096), off)
		return errors.Join(err, im.Close(t.Context()))
	}))
}

// mounted returns the coordinator on n2, or nil.
func (c coldCluster) mounted() *coordinator.Coordinator {
	p := c.all[1].daemon.parts
	return p.failover.LocalCoordinator(p.volumes.All()[0])
}

// While the new coordinator is stuck in one image's extent map, the volume serves its other images and says what waits.
// The next move interrupts that read, since the image's hosts would wait twice otherwise.
func TestMoveBesideColdImage(t *testing.T) {
	runOnColdCluster(t, func(c coldCluster) {
		first, second := c.all[0], c.mounted()
		moved, host := make(chan error, 1), make(chan error, 1)
		go func() { host <- qemuIO(t, first.portal(), "", "read -P 1 0 4k", "write -P 2 0 4k", "read -P 2 0 4k") }()
		c.writeSmall(t, 0)
		go func() { _, err := first.client.MoveVolume(t.Context(), "Volume1", "n1"); moved <- err }()
		eventually.True(t, "the end of the term", func() bool { _, err := second.List(t.Context()); return err != nil })
		if len(host) > 0 {
			t.Error("the host's I/O has not waited")
		}
		c.disk.Heal(t)
		must(t, errors.Join(<-moved, <-host))
	})
}

// A handover waits for the extent map of a closed image, not in a state that stops I/O, and only while it is wanted.
func TestPostponedHandover(t *testing.T) {
	runOnColdCluster(t, func(c coldCluster) {
		first, second, ctx := c.all[0], c.mounted(), t.Context()
		// The check's estimate reads random blocks, and would hang if one of them belonged to the extent map.
		eventually.True(t, "a held read", func() bool { return c.disk.Outcome(t).Matched > 0 })
		c.disk.Set(t, faultdisk.Faults{KeepHeld: true})
		must(t, first.client.UnmapLUN(ctx, iqn, 0, true))
		eventually.True(t, "the closed image", func() bool { return len(second.WaitingImages()) == 0 })
		waits := func() bool { return len(second.Parts().ExtentMaps.AwaitedMapReads()) > 0 }
		calledOff := func() bool { return !waits() }

		check, cancel := context.WithCancel(ctx)
		defer cancel()
		go func() {
			_, _ = c.all[1].client.RepairVolume(check, "Volume1", api.Repair{CheckOnly: true}, func(api.RepairStep) {})
		}()
		eventually.True(t, "the check waits", waits)
		cancel()
		eventually.True(t, "the check is called off", calledOff)

		for range 2 { // the same request counts again
			drain, cancel := context.WithCancel(ctx)
			go func() { _, _ = first.client.DrainNode(drain, "n2") }()
			first.awaitProblemOfKind("handover-waiting", "disk.img")
			cancel()
			must(t, first.client.ResumeNode(ctx, "n2"))
			eventually.True(t, "the drain is called off", calledOff)
		}

		moved := make(chan error, 1)
		go func() { _, err := first.client.MoveVolume(ctx, "Volume1", "n1"); moved <- err }()
		eventually.True(t, "the move waits", waits)
		c.writeSmall(t, 0)
		if len(moved) > 0 || c.mounted() != second {
			t.Error("the term has ended")
		}
		c.disk.Heal(t)
		must(t, <-moved)
	})
}

// An eject would have to interrupt the read, and leave a log that nobody replays.
func TestEjectWaitsForExtentMap(t *testing.T) {
	runOnColdCluster(t, func(c coldCluster) {
		second, ctx := c.mounted(), t.Context()
		must(t, c.all[1].client.UnmapLUN(ctx, iqn, 0, true))
		err := c.all[1].client.EjectVolume(ctx, "Volume1")
		if err == nil || !strings.Contains(err.Error(), "extent map of disk.img") {
			t.Fatalf("the eject: %v", err)
		}
		if c.mounted() != second || len(second.Parts().ExtentMaps.AwaitedMapReads()) > 0 {
			t.Error("the refused eject has ended the term, or left reads stopped")
		}
		c.disk.Heal(t)
		must(t, c.all[1].client.EjectVolume(ctx, "Volume1"))
	})
}

// A program's read would keep its image open, and the stopping coordinator from handing over.
func TestStopEndsWaitForExtentMap(t *testing.T) {
	runOnColdCluster(t, func(c coldCluster) {
		read := make(chan error, 1)
		go func() {
			read <- c.all[1].withAttachment(func(att *volumes.Attachment) error {
				im, err := att.IO.OpenImage(t.Context(), "disk.img")
				if err != nil {
					return err
				}
				c.all[1].daemon.shutdown.CloseIO()
				if _, err := im.ReadAt(make([]byte, 4096), 0); !errors.Is(err, volume.ErrOffline) {
					t.Errorf("the read: %v", err)
				}
				return im.Close(t.Context())
			})
		}()
		eventually.True(t, "the end of the read", func() bool { return len(read) > 0 })
		must(t, <-read)
	})
}

// The waits of a stopping node's volumes overlap.
func TestStopAwaitsExtentMapsTogether(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	disks := []*faultyDisk{newFragmentedDisk(t), newFragmentedDisk(t)}
	b, ctx := newTestNode(t), t.Context()
	b.config.Storage.Devices = []string{disks[0].Path, disks[1].Path}
	b.start()
	defer b.stop()
	p := b.daemon.parts
	for _, d := range disks {
		defer d.Heal(t)
		_, err := b.client.AddVolume(ctx, api.AddVolume{Device: d.Path, AllowUnfenced: true})
		must(t, err)
		d.Set(t, faultdisk.Faults{Hold: "BMA3"})
	}
	var terms []*coordinator.Coordinator
	for i, v := range p.volumes.All() {
		must(t, p.volumes.With(v.Name(), func(_ *volumes.Volume, att *volumes.Attachment) error {
			im, err := att.IO.OpenImage(ctx, "disk.img")
			if err != nil {
				return err
			}
			eventually.True(t, "a held read", func() bool { return disks[i].Outcome(t).Matched > 0 })
			return im.Close(ctx)
		}))
		terms = append(terms, p.failover.LocalCoordinator(v))
	}
	stopped := make(chan struct{})
	go func() { b.stop(); close(stopped) }()
	defer func() { disks[0].Heal(t); disks[1].Heal(t); <-stopped }()
	eventually.True(t, "both volumes wait while they are mounted", func() bool {
		return !slices.ContainsFunc(terms, func(c *coordinator.Coordinator) bool {
			_, err := c.List(ctx)
			return err != nil || len(c.Parts().ExtentMaps.AwaitedMapReads()) == 0
		})
	})
}
