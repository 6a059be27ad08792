package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/internal/eventually"
)

func (b *testNode) addFaultyVolume(disk *faultdisk.Disk) {
	b.t.Cleanup(b.stop)
	_, err := b.client.AddVolume(b.t.Context(), api.AddVolume{Device: disk.Path, Format: "xfs"})
	must(b.t, err)
}

// breakLastBlock makes the last allocated block of the only file that matches pattern unreadable.
func (b *testNode) breakLastBlock(disk *faultdisk.Disk, pattern string) {
	t, parts := b.t, b.daemon.parts
	t.Helper()
	root, err := parts.failover.LocalCoordinator(parts.volumes.All()[0]).MountFD()
	must(t, err)
	defer root.Close()
	names, err := filepath.Glob(fmt.Sprintf("/proc/self/fd/%d/%s", root.Fd(), pattern))
	if err != nil || len(names) != 1 {
		t.Fatal(names, err)
	}
	f, err := os.Open(names[0])
	must(t, err)
	defer f.Close()
	extents, err := filesystem.Extents(f, layout.Range{Len: layout.MaxSize})
	must(t, err)
	last := extents[len(extents)-1]
	disk.Set(t, faultdisk.Faults{Unreadable: last.DevOff + last.Len - layout.Sector})
}

func TestBadSectorIsOverwrittenAndReported(t *testing.T) {
	disk, b := faultdisk.New(t), newTestNode(t)
	b.start()
	b.addFaultyVolume(disk)
	ctx := t.Context()
	_, err := b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/a", Size: 1 << 20})
	must(t, err)
	must(t, b.overwrite("a", 1<<20, 1))
	_, err = b.client.CreateSnapshot(ctx, api.CreateSnapshot{Images: []string{"Volume1/a"}, Name: "monday"})
	must(t, err)
	b.breakLastBlock(disk, "a")
	must(t, b.overwrite("a", 1<<20, 2))
	eventually.True(t, "the mark", func() bool {
		parts := b.daemon.parts
		all, err := parts.failover.LocalCoordinator(parts.volumes.All()[0]).SnapshotEntries(ctx)
		return err == nil && all[0].BadBlock
	})
	b.stop() // a node remembers for a minute that a volume had no faults
	b.start()
	b.awaitStatus("the problem", func(s *api.Status) bool {
		return slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
			return p.Kind == "snapshot-unreadable" && strings.Contains(p.Text, "a@monday")
		})
	})
	must(t, b.client.DeleteSnapshot(ctx, "Volume1@monday", true))
	b.awaitProblem("snapshot-unreadable", false)
}

// The last block of a layer is its bitmap of holes, which a comparison needs.
const layerPattern = ".lunar/chains/*/layer-*"

func TestBackupGetsPastUnreadableBase(t *testing.T) {
	disk, b := faultdisk.New(t), newTestNode(t)
	b.start()
	b.addFaultyVolume(disk)
	ctx, order := t.Context(), api.RunBackup{Volume: "Volume1", To: t.TempDir()}
	_, err := b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/a", Size: 4 << 20})
	must(t, err)
	b.runBackups(order, 1)
	must(t, b.overwrite("a", 1<<20, 1))
	b.breakLastBlock(disk, layerPattern)
	run, err := b.client.RunBackup(ctx, order)
	if err != nil || !run.Point.Images[0].Full || len(run.Warnings) != 1 || !strings.Contains(run.Warnings[0], "in full") {
		t.Fatalf("%+v, %v", run, err)
	}
	disk.Set(t, faultdisk.Faults{}) // the freed block may be reused
	if next := b.runBackups(order, 1)[0]; next.Images[0].Full {
		t.Errorf("the next backup is full too: %+v", next)
	}
	_, err = b.client.RestoreBackup(ctx, api.RestoreBackup{Image: "Volume1/a", From: order.To, As: "Volume1/back"})
	must(t, err)
	if !slices.Equal(b.download("Volume1/back"), b.download("Volume1/a")) {
		t.Error("the backup has another content")
	}
}

func TestReplicaGetsPastUnreadableBase(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	disk, near, far := faultdisk.New(t), startSiteNode(t, 1), newSiteNode(t, 2)
	near.addFaultyVolume(disk)
	near.exportTo(far)
	near.createReplica(pausedReplica())
	near.runReplica()
	must(t, near.overwrite("vm/disk.img", 1<<20, 1))
	near.breakLastBlock(disk, layerPattern)
	near.runReplica()
	test, err := far.client.TestReplica(t.Context(), "vm", api.TestReplica{})
	must(t, err)
	if !slices.Equal(far.download(test.Images[0]), near.download("Volume1/vm/disk.img")) {
		t.Error("the point has another content")
	}
}
