package snapshot

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/test/lab"
	"lunar/internal/eventually"
)

const (
	unmap = "target unmap " + lab.ClusterTarget + " 0"
	remap = "target map " + lab.ClusterTarget + " " + lab.ClusterImage + " --lun 0"
)

// TestUnfinishedSnapshots works through a node that does not coordinate.
func TestUnfinishedSnapshots(t *testing.T) {
	a := newAgedImage(t)
	c, coordinator := a.inCluster()
	a.useAtOnce()
	a.deleteUnfinished()
	a.hooksEndAtTheAnswer()

	instant := a.take("inherited")
	a.lab.FinishDelay = 0
	c.Kill(coordinator)
	a.change()
	a.expectUnfinished("inherited", true)
	c.RestartNodes(coordinator)
	a.must(c.Move(a.ctx, coordinator))
	c.Await("the successor to finish it unasked", func() error {
		if s, exists := a.find("inherited"); !exists || s.Unfinished {
			return fmt.Errorf("listed %t, %+v", exists, s)
		}
		return nil
	})
	a.expectWhole("inherited", instant)
	c.EjectStopAndCheck()
}

// useAtOnce gives each use a snapshot of its own, since some of them finish it.
func (a *agedImage) useAtOnce() {
	instant := a.take("read")
	if list := a.ctl("snapshot list"); !strings.Contains(list, "unfinished") {
		a.t.Errorf("snapshot list:\n%s", list)
	}
	a.ctl("target map " + lab.ClusterTarget + " " + lab.ClusterImage + "@read --lun 1")
	a.change()
	a.must(lab.Equal(a.ctx, string(instant), a.url(1)))
	a.expectUnfinished("read", true)
	a.ctl("snapshot create " + lab.ClusterImage + " --name waited --wait")
	a.expectUnfinished("waited", false)
	a.must(lab.Equal(a.ctx, string(instant), a.url(1)))
	a.ctl("target unmap " + lab.ClusterTarget + " 1 --force")

	instant = a.take("cloned")
	a.ctl("image clone " + lab.ClusterImage + "@cloned " + lab.ClusterVolume + "/clone.img")
	a.expectContent(lab.ClusterVolume+"/clone.img", instant)

	to := a.lab.Path("backups")
	a.must(os.Mkdir(to, 0o700))
	for _, restored := range []string{"full.img", "increment.img"} {
		a.change()
		a.ctl("backup run " + lab.ClusterVolume + " --image " + lab.ClusterImage + " --to " + to)
		a.ctl("backup restore " + lab.ClusterImage + " --from " + to + " --as " + lab.ClusterVolume + "/" + restored)
		a.expectContent(lab.ClusterVolume+"/"+restored, a.twin)
	}
}

func (a *agedImage) deleteUnfinished() {
	a.take("forced")
	a.ctl("snapshot delete " + lab.ClusterVolume + "@forced --force")
	if s, exists := a.find("forced"); exists {
		a.t.Errorf("a deleted snapshot is listed: %+v", s)
	}
	a.change()
	instant := a.take("alone")
	a.must(a.twin.Scatter(a.ctx, a.url(0), int64(a.rounds-1)*stride, 31*stride, 10, 0)) // what no other snapshot has
	err := a.api().DeleteSnapshot(a.ctx, lab.ClusterVolume+"@alone", false)
	apitest.WantRefusal(a.t, err, api.Refused, "the only copy of some data")
	a.expectWhole("alone", instant)
	a.ctl("snapshot create " + lab.ClusterImage + " --name equal")
	a.ctl("snapshot delete " + lab.ClusterVolume + "@equal")
}

func (a *agedImage) hooksEndAtTheAnswer() {
	listed := a.lab.Path("listed")
	_, err := a.api().SetHook(a.ctx, api.Hook{Image: lab.ClusterImage, Before: "true", LimitNS: int64(limit),
		After: fmt.Sprintf("%s/lunarctl --socket %s snapshot list >%s", a.node.Bin, a.node.Socket, listed)})
	a.must(err)
	a.ctl("snapshot create " + lab.ClusterImage + " --name hooked --wait")
	a.must(a.api().ClearHook(a.ctx, lab.ClusterImage))
	list, err := os.ReadFile(listed)
	a.must(err)
	unfinished := func(l string) bool { return strings.Contains(l, "@hooked") && strings.Contains(l, "unfinished") }
	if !slices.ContainsFunc(strings.Split(string(list), "\n"), unfinished) {
		a.t.Errorf("the second command has seen:\n%s", list)
	}
}

// TestUnfinishedSnapshotsAndTheirVolume runs the commands that end a mount.
func TestUnfinishedSnapshotsAndTheirVolume(t *testing.T) {
	a := newAgedImage(t)
	device := a.alone()
	instant := a.take("reverted")
	a.ctl(unmap)
	a.ctl("snapshot revert " + lab.ClusterImage + "@reverted --force")
	a.twin = instant
	a.expectWhole("reverted", instant)
	a.ctl(remap)

	instant = a.take("offline")
	a.ctl("volume offline " + lab.ClusterVolume)
	a.expectPlainFile(device, "offline", instant)
	a.ctl("volume online " + lab.ClusterVolume)

	instant = a.take("repaired")
	a.damage(device, "agi 3", "freecount 3")
	a.expectUnfinished("repaired", true)
	a.repair()
	a.expectWhole("repaired", instant)

	instant = a.take("unmountable")
	a.ctl(unmap) // or the node would wait for its LUN at the start
	a.damage(device, "agf 3", "magicnum 0")
	a.repair()
	a.expectUnverified("unmountable", instant)
	a.ctl(remap)

	instant = a.take("ejected")
	a.must(a.node.Stop())
	a.must(a.node.Start(a.ctx))
	a.expectUnfinished("ejected", true) // the repair has no say in later terms
	a.ctl(unmap)
	a.ctl("volume eject " + lab.ClusterVolume)
	a.expectPlainFile(device, "ejected", instant)
}

// damage changes a field of the file system while the node is stopped.
func (a *agedImage) damage(device *lab.Loop, structure, field string) {
	a.t.Helper()
	a.must(a.node.Stop())
	_, err := lab.Run(a.ctx, "xfs_db", "-x", "-c", structure, "-c", "write -d "+field, device.Path)
	a.must(err)
	a.must(a.node.Start(a.ctx))
}

func (a *agedImage) repair() {
	a.t.Helper()
	result, err := a.api().RepairVolume(a.ctx, lab.ClusterVolume, api.Repair{Wait: true}, func(api.RepairStep) {})
	if err != nil || !result.Repaired {
		a.t.Fatalf("repair: %+v, %v", result, err)
	}
}

func (a *agedImage) expectPlainFile(device *lab.Loop, name string, want lab.TwinFile) {
	a.t.Helper()
	a.byHand(device, func(root string) error {
		_, err := lab.Run(a.ctx, "cmp", string(want), filepath.Join(root, ".lunar/snapshots", name, "disk.img"))
		return err
	})
}

// byHand calls do while the plain kernel has the volume mounted.
func (a *agedImage) byHand(device *lab.Loop, do func(root string) error) {
	a.t.Helper()
	mount, err := a.lab.Mount(device.Path, fmt.Sprint("by-hand-", a.rounds), "xfs", 0)
	a.must(err)
	err = do(mount.Path)
	a.must(mount.Close())
	a.must(err)
}

// TestUnfinishedSnapshotOfAChangedImage adds a volume that left its node with an unfinished snapshot.
// Finishing that may give it what was written by hand.
func TestUnfinishedSnapshotOfAChangedImage(t *testing.T) {
	a := newAgedImage(t)
	device := a.alone()
	a.take("outdated")
	a.must(a.node.Stop())
	a.byHand(device, func(root string) error {
		return a.twin.Scatter(a.ctx, filepath.Join(root, "disk.img"), 0, stride, pieces, 99)
	})
	var err error
	a.node, err = a.lab.Lunard(a.ctx, lab.Config{Name: "other"})
	a.must(err)
	a.ctl("volume add " + device.Path + " --take-over --name " + lab.ClusterVolume)
	if s, exists := a.find("outdated"); !exists || !s.Unverified {
		t.Errorf("the snapshot: listed %t, %+v", exists, s)
	}
	a.expectContent(lab.ClusterImage, a.twin)
}

// TestVolumeFillsUnderAnUnfinishedSnapshot is seen from a node that does not coordinate.
func TestVolumeFillsUnderAnUnfinishedSnapshot(t *testing.T) {
	a := newAgedImage(t)
	a.inCluster()
	instant := a.take("stalled")
	a.ctl(unmap) // first, since closing an image may free blocks
	a.fillVolume()
	err := a.api().DeleteSnapshot(a.ctx, lab.ClusterVolume+"@stalled", false)
	apitest.WantRefusal(t, err, api.Refused, "unfinished", "--force")
	if s, _ := a.find("stalled"); !strings.Contains(s.Stalled, "space") {
		t.Errorf("on a full volume: %+v", s)
	}
	eventually.True(t, "the status shows it", a.reportsStall)
	apitest.WantRefusal(t, a.api().EjectVolume(a.ctx, lab.ClusterVolume), api.Busy, "stalled", "cannot be finished")

	a.ctl("image delete " + lab.ClusterVolume + "/ballast-0 --force")
	eventually.NoError(t, "it is finished once there is room", func() error {
		_, err := a.api().CreateSnapshot(a.ctx, api.CreateSnapshot{Images: []string{lab.ClusterImage}, Wait: true})
		return err
	})
	a.expectUnfinished("stalled", false)
	eventually.True(t, "the problem ends", func() bool { return !a.reportsStall() })
	a.expectWhole("stalled", instant)
}

// A run that reported api.Full would take the destination for full, and apply the retention without a new point.
func TestVolumeFillsUnderTheSnapshotOfABackup(t *testing.T) {
	a := newAgedImage(t)
	a.alone()
	a.ctl(unmap)
	waiting := a.lab.Path("waiting")
	_, err := a.api().SetHook(a.ctx, api.Hook{
		Image: lab.ClusterImage, Before: "true", LimitNS: int64(limit),
		After: fmt.Sprintf("touch %[1]q; while [ -e %[1]q ]; do sleep 0.1; done", waiting),
	})
	a.must(err)
	to := a.lab.Path("backups")
	a.must(os.Mkdir(to, 0o700))
	ended := make(chan error, 1)
	go func() {
		_, err := a.api().RunBackup(a.ctx, api.RunBackup{Volume: lab.ClusterVolume, To: to})
		ended <- err
	}()
	eventually.NoError(t, "the snapshot is taken", func() error { _, err := os.Stat(waiting); return err })
	a.fillVolume()
	a.must(os.Remove(waiting))
	apitest.WantRefusal(t, <-ended, api.Busy, "cannot be finished")
}

// fillVolume makes thick images for as long as they fit, and then writes to a thin one. It ends with a
// round in which no block fits, so what XFS frees after a failure or a close has been taken too.
func (a *agedImage) fillVolume() {
	a.t.Helper()
	const thin = lab.ClusterVolume + "/thin"
	a.ctl("image create " + thin + " --size 1G")
	const mapThin = "target map " + lab.ClusterTarget + " " + thin + " --lun 1 --reuse"
	a.ctl(mapThin)
	for n, size := 0, volumeSize/2; size >= mib; {
		name := fmt.Sprint(lab.ClusterVolume, "/ballast-", n)
		_, err := a.api().CreateImage(a.ctx, api.CreateImage{Image: name, Size: size, Thick: true})
		if api.CodeOf(err) == api.Full {
			size /= 2
			continue
		}
		a.must(err)
		n++
	}
	at := int64(0)
	fits := func(count int, size int64) bool {
		var commands []string
		for range count {
			commands = append(commands, fmt.Sprintf("write -q %d %d", at, size))
			at += size
		}
		_, err := lab.QemuIO(a.ctx, a.url(1), commands...)
		return err == nil
	}
	for sizes := []int64{mib, 16 * block, block}; ; sizes = []int64{block} {
		hadRoom := fits(1, sizes[0]) || len(sizes) > 1
		for _, size := range sizes {
			for more := hadRoom; more; {
				more = fits(32, size)
			}
		}
		a.ctl("target unmap " + lab.ClusterTarget + " 1 --force")
		if !hadRoom {
			return
		}
		a.ctl(mapThin)
	}
}

func (a *agedImage) reportsStall() bool {
	status, err := a.api().Status(a.ctx)
	a.must(err)
	return slices.ContainsFunc(status.Problems, func(p api.Problem) bool { return p.Kind == "snapshot-stalled" })
}
