package snapshot

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const (
	chainLimit     = 10 * time.Minute
	chainImageSize = 16 * mib
	convert        = "snapshot convert " + lab.ClusterVolume
)

// chainedImage is the image of a cluster of two nodes whose volume has the default snapshot format. Commands and
// writes go through Via, which does not coordinate the volume.
type chainedImage struct {
	*labtest.Cluster
	twin     lab.TwinFile
	instants map[string]lab.TwinFile // by the snapshot's name
	changes  int
}

func newChainedImage(t *testing.T, config lab.ClusterConfig, tools ...string) *chainedImage {
	t.Helper()
	tools = append(tools, "ip", "mkfs.xfs", "xfs_repair", "xfs_db", "qemu-img", "qemu-io")
	ctx, l := labtest.Open(t, chainLimit, tools...)
	config.Nodes = max(2, config.Nodes)
	config.Size = volumeSize
	c := &chainedImage{Cluster: labtest.StartCluster(ctx, t, l, config), instants: map[string]lab.TwinFile{}}
	c.Check(c.Serve(ctx, chainImageSize))
	c.Via = c.NonCoordinator()
	var err error
	c.twin, err = l.NewTwin("twin", chainImageSize)
	c.Check(err)
	c.Check(c.twin.Do(ctx, c.Via.URL(lab.ClusterTarget), "write -P 1 0 8M"))
	return c
}

// change overwrites data, fills holes and makes a hole, in other places each time.
func (c *chainedImage) change() {
	c.T.Helper()
	c.changes++
	url, shift := c.Via.URL(lab.ClusterTarget), int64(c.changes)*stride
	c.Check(c.twin.Scatter(c.Ctx, url, shift, 2*mib, 7, c.changes))
	c.Check(c.twin.Do(c.Ctx, url, fmt.Sprintf("write -z -u %d 64k", mib+shift)))
}

// take takes a snapshot, and changes the image afterwards.
func (c *chainedImage) take(name string) {
	c.T.Helper()
	c.Ctl("snapshot create %s --name %s --wait", lab.ClusterImage, name)
	var err error
	c.instants[name], err = c.twin.Copy(c.Ctx, name)
	c.Check(err)
	c.change()
}

// expectContent compares an image and all its snapshots with their twins.
func (c *chainedImage) expectContent(image string) {
	c.T.Helper()
	c.Check(c.twin.CompareExport(c.Ctx, c.Via.Lunard, image))
	for name, want := range c.instants {
		c.Check(want.CompareExport(c.Ctx, c.Via.Lunard, image+"@"+name))
	}
}

// expectChained fails unless the volume has exactly so many copy-before-write snapshots, and so many damaged ones.
func (c *chainedImage) expectChained(wantChained, wantDamaged int) {
	c.T.Helper()
	all, err := c.Via.API.Snapshots(c.Ctx, lab.ClusterVolume)
	c.Check(err)
	var chained, damaged int
	for _, s := range all {
		if s.CopyBeforeWrite {
			chained++
		}
		if s.Damaged != "" {
			damaged++
		}
	}
	if chained != wantChained || damaged != wantDamaged {
		c.T.Fatalf("want %d copy-before-write and %d damaged snapshots: %+v", wantChained, wantDamaged, all)
	}
}

func (c *chainedImage) expectFormat(format api.SnapshotFormat, needsFeature bool) {
	c.T.Helper()
	v, err := c.Via.API.Volume(c.Ctx, lab.ClusterVolume)
	if err != nil || v.SnapshotFormat != format || v.NeedsCopyBeforeWrite != needsFeature {
		c.T.Fatalf("want the format %s and the need %t: %+v, %v", format, needsFeature, v.Volume, err)
	}
}

// backUp makes a restore point, and compares what it restores with the image.
func (c *chainedImage) backUp(wantFull bool) (result api.BackupRun) {
	c.T.Helper()
	folder := c.Lab.Path("backups")
	c.Check(os.MkdirAll(folder, 0o700))
	out := c.Ctl("backup run %s --to %s --json", lab.ClusterVolume, folder)
	c.Check(json.Unmarshal([]byte(out), &result))
	if im := result.Point.Images[0]; im.Full != wantFull || !wantFull && im.Stored > 2*mib {
		c.T.Fatalf("want a full copy: %t: %s", wantFull, out)
	}
	const restored = lab.ClusterVolume + "/restored.img"
	c.Ctl("backup restore %s --from %s --as %s", lab.ClusterImage, folder, restored)
	c.Check(c.twin.CompareExport(c.Ctx, c.Via.Lunard, restored))
	c.Ctl("image delete %s --force", restored)
	c.change()
	return result
}

func (c *chainedImage) add() {
	c.T.Helper()
	c.Ctl("volume add %s --name %s --allow-unfenced", c.Via.Path.Path, lab.ClusterVolume)
}

// byHand calls do while the plain kernel has the ejected volume mounted.
func (c *chainedImage) byHand(do func(root string) error) {
	c.T.Helper()
	c.Check(c.Device.DropCache())
	mount, err := c.Lab.Mount(c.Device.Path, "by-hand", "xfs", 0)
	c.Check(err)
	c.Check(errors.Join(do(mount.Path), mount.Close()))
}

// awaitProblem waits until the status has a problem of that kind, or has none.
func (c *chainedImage) awaitProblem(kind string, want bool) {
	c.T.Helper()
	c.Await("the problem "+kind, func() error {
		status, err := c.Via.API.Status(c.Ctx)
		if err == nil && slices.ContainsFunc(status.Problems, func(p api.Problem) bool { return p.Kind == kind }) != want {
			err = fmt.Errorf("want it: %t: %+v", want, status.Problems)
		}
		return err
	})
}

// TestCopyBeforeWrite takes snapshots and backups through a conversion and an eject.
func TestCopyBeforeWrite(t *testing.T) {
	c := newChainedImage(t, lab.ClusterConfig{})
	c.take("a")
	c.backUp(true)
	c.take("b")
	c.backUp(false)
	c.expectChained(3, 0)
	c.expectContent(lab.ClusterImage)
	if out := c.Ctl("snapshot list"); strings.Count(out, "copy-before-write") != 3 {
		t.Errorf("the list does not name the format:\n%s", out)
	}

	c.Ctl("volume set %s --snapshot-format reflink", lab.ClusterVolume)
	c.expectFormat(api.FormatReflink, true)
	if out := c.Ctl(convert); !strings.Contains(out, "3 snapshots converted") {
		t.Errorf("convert says %q", out)
	}
	c.expectFormat(api.FormatReflink, false)
	c.take("c")
	c.backUp(false)
	c.expectChained(0, 0)
	c.expectContent(lab.ClusterImage)

	c.Check(c.Move(c.Ctx, c.Via))
	c.Ctl("volume set %s --snapshot-format copy-before-write", lab.ClusterVolume)
	c.take("d")
	c.backUp(false)
	c.expectChained(2, 0)
	c.Check(c.Eject(c.Ctx))
	c.Check(c.CheckFileSystem(c.Ctx))
	c.byHand(func(root string) (err error) {
		_, err = lab.Run(c.Ctx, "cmp", string(c.twin), filepath.Join(root, "disk.img"))
		for name, want := range c.instants {
			_, failed := lab.Run(c.Ctx, "cmp", string(want), filepath.Join(root, ".lunar/snapshots", name, "disk.img"))
			err = errors.Join(err, failed)
		}
		return err
	})
	c.add()
	c.expectFormat(api.FormatCopyBeforeWrite, true)
	c.expectChained(0, 0)
	c.expectContent(lab.ClusterImage)
}

// TestCopyBeforeWriteEjectOfAFullVolume ejects a volume that has no room for the conversion, and again with room.
func TestCopyBeforeWriteEjectOfAFullVolume(t *testing.T) {
	c := newChainedImage(t, lab.ClusterConfig{})
	c.take("a")
	c.take("b")
	c.Ctl(unmap + " --force")
	c.Ctl("volume eject %s --force", lab.ClusterVolume)
	c.byHand(func(root string) error {
		const fill = `at=0; for step in 16777216 262144 4096; do
			while fallocate -o $at -l $step "$0"; do at=$((at + step)); done; done`
		_, err := lab.Run(c.Ctx, "sh", "-c", fill, filepath.Join(root, "filler"))
		return err
	})
	c.add()
	c.Refuses("the volume is full", "volume eject "+lab.ClusterVolume)
	c.Ctl("image delete %s/filler --force", lab.ClusterVolume)
	c.expectContent(lab.ClusterImage)
	c.Ctl("volume eject %s", lab.ClusterVolume)
	c.Check(c.CheckFileSystem(c.Ctx))
	c.add()
	c.expectChained(0, 0)
	c.expectContent(lab.ClusterImage)
}

// TestCopyBeforeWriteWithoutItsCluster adds a volume that was not ejected to a node with an empty database.
func TestCopyBeforeWriteWithoutItsCluster(t *testing.T) {
	c := newChainedImage(t, lab.ClusterConfig{})
	c.take("a")
	c.take("b")
	for _, n := range slices.Backward(c.Nodes) { // the first node is the only voter
		c.Check(n.Stop())
	}
	c.Check(os.Rename(c.Lab.Path(c.Via.Name+"-state"), c.Lab.Path("lost-state")))
	c.Check(c.Via.Start(c.Ctx))
	add := fmt.Sprintf("volume add %s --name %s --allow-unfenced", c.Via.Path.Path, lab.ClusterVolume)
	c.Refuses("another cluster", "%s", add)
	c.Ctl("%s --take-over", add)
	c.expectChained(2, 0)
	c.expectContent(lab.ClusterImage)
}

// TestCopyBeforeWriteDamage repairs a volume, and then uses the snapshots that a write outside Lunar has damaged.
func TestCopyBeforeWriteDamage(t *testing.T) {
	c := newChainedImage(t, lab.ClusterConfig{OtherSize: volumeSize})
	c.Ctl("volume add %s --name %s --format xfs --allow-unfenced", c.Via.OtherPath.Path, lab.OtherVolume)
	c.take("a")
	c.backUp(true)
	c.Ctl("volume repair %s --wait", lab.ClusterVolume)
	c.expectChained(2, 0) // it has found nothing

	c.Ctl(unmap + " --force")
	c.Ctl("volume eject %s --force", lab.ClusterVolume)
	c.Check(c.Device.DropCache())
	_, err := lab.Run(c.Ctx, "xfs_db", "-x", "-c", "agi 3", "-c", "write -d freecount 3", c.Device.Path)
	c.Check(err)
	c.add()
	c.expectChained(2, 0)
	c.expectContent(lab.ClusterImage)
	result, err := c.Via.API.RepairVolume(c.Ctx, lab.ClusterVolume, api.Repair{Wait: true}, func(api.RepairStep) {})
	if err != nil || !result.Repaired || len(result.Aftermath()) > 0 {
		t.Fatalf("repair: %+v, %v", result, err)
	}
	c.expectChained(2, 0) // it has changed no file
	c.expectContent(lab.ClusterImage)

	c.Ctl("volume eject %s --force", lab.ClusterVolume)
	c.byHand(func(root string) error { // it writes the same byte, since the test knows the content
		f, err := os.OpenFile(root+"/disk.img", os.O_RDWR, 0)
		if err != nil {
			return err
		}
		first := make([]byte, 1)
		if _, err = f.ReadAt(first, 0); err == nil {
			_, err = f.WriteAt(first, 0)
		}
		return errors.Join(err, f.Close())
	})
	c.add()
	c.expectChained(2, 2)
	c.awaitProblem("snapshot-damaged", true)
	for _, line := range []string{
		"image export " + lab.ClusterImage + "@a " + c.Lab.Path("a.raw"),
		"image clone " + lab.ClusterImage + "@a " + lab.ClusterVolume + "/a.img",
		"snapshot revert " + lab.ClusterImage + "@a --force",
		"image move " + lab.ClusterImage + " " + lab.OtherVolume + "/ --force",
		"volume eject " + lab.ClusterVolume,
	} {
		c.Refuses("damaged", "%s", line)
	}

	c.Ctl(remap)
	c.Check(c.Via.AwaitLUN(c.Ctx, lab.ClusterTarget))
	if warnings := c.backUp(true).Warnings; !strings.Contains(strings.Join(warnings, "\n"), "damaged") {
		t.Errorf("the full copy has the warnings %q", warnings)
	}
	c.backUp(false)
	c.Ctl("snapshot delete %s@a --force", lab.ClusterImage)
	delete(c.instants, "a")
	c.awaitProblem("snapshot-damaged", false)
	c.take("b")
	c.Check(c.Move(c.Ctx, c.NonCoordinator()))
	c.expectChained(2, 0) // the damage does not spread
	c.expectContent(lab.ClusterImage)
}

// TestCopyBeforeWriteMove moves an image with its snapshots to another volume.
func TestCopyBeforeWriteMove(t *testing.T) {
	c := newChainedImage(t, lab.ClusterConfig{OtherSize: volumeSize})
	c.Ctl("volume add %s --name %s --format xfs --allow-unfenced", c.Via.OtherPath.Path, lab.OtherVolume)
	c.take("a")
	c.take("b")
	c.take("c")
	c.expectChained(3, 0)
	c.Ctl("image move %s %s/", lab.ClusterImage, lab.OtherVolume)
	c.change()
	c.expectContent(lab.OtherVolume + "/disk.img")
	c.expectChained(0, 0)
}
