package snapshot

import (
	"context"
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
	"lunar/internal/eventually"
)

const (
	chainLimit     = 10 * time.Minute
	chainImageSize = 16 * mib
	convert        = "snapshot convert " + lab.ClusterVolume
)

// chainedImage is the image of a cluster of two nodes whose volume has the default snapshot format. Commands and
// writes go through the node that does not coordinate the volume.
type chainedImage struct {
	*lab.Cluster
	t        *testing.T
	ctx      context.Context
	lab      *lab.Lab
	node     *lab.ClusterNode
	twin     lab.TwinFile
	instants map[string]lab.TwinFile // by the snapshot's name
	changes  int
}

func newChainedImage(t *testing.T, config lab.ClusterConfig, tools ...string) *chainedImage {
	t.Helper()
	tools = append(tools, "ip", "mkfs.xfs", "xfs_repair", "xfs_db", "qemu-img", "qemu-io")
	ctx, l := labtest.Open(t, chainLimit, tools...)
	c := &chainedImage{t: t, ctx: ctx, lab: l, instants: map[string]lab.TwinFile{}}
	config.Nodes = max(2, config.Nodes)
	config.Size = volumeSize
	var err error
	c.Cluster, err = l.Cluster(ctx, config)
	c.must(err)
	c.must(c.Serve(ctx, chainImageSize))
	coordinator, err := c.Coordinator(ctx)
	c.must(err)
	c.node = c.Others(coordinator)[0]
	c.twin, err = l.NewTwin("twin", chainImageSize)
	c.must(err)
	c.must(c.twin.Do(ctx, c.node.URL(lab.ClusterTarget), "write -P 1 0 8M"))
	return c
}

func (c *chainedImage) must(err error) { c.t.Helper(); labtest.Check(c.t, err) }

func (c *chainedImage) ctl(format string, args ...any) string {
	c.t.Helper()
	out, err := c.node.Ctl(c.ctx, strings.Fields(fmt.Sprintf(format, args...))...)
	c.must(err)
	return out
}

// refuses runs a command that has to fail with a message that contains text.
func (c *chainedImage) refuses(text, line string) {
	c.t.Helper()
	_, err := c.node.Ctl(c.ctx, strings.Fields(line)...)
	if _, message, _ := strings.Cut(fmt.Sprint(err), "exit status"); !strings.Contains(message, text) {
		c.t.Fatalf("%s: got %v, want a refusal with %q", line, err, text)
	}
}

// change overwrites data, fills holes and makes a hole, in other places each time.
func (c *chainedImage) change() {
	c.t.Helper()
	c.changes++
	url, shift := c.node.URL(lab.ClusterTarget), int64(c.changes)*stride
	c.must(c.twin.Scatter(c.ctx, url, shift, 2*mib, 7, c.changes))
	c.must(c.twin.Do(c.ctx, url, fmt.Sprintf("write -z -u %d 64k", mib+shift)))
}

// take takes a snapshot, and changes the image afterwards.
func (c *chainedImage) take(name string) {
	c.t.Helper()
	c.ctl("snapshot create %s --name %s --wait", lab.ClusterImage, name)
	var err error
	c.instants[name], err = c.twin.Copy(c.ctx, name)
	c.must(err)
	c.change()
}

// expectContent compares an image and all its snapshots with their twins.
func (c *chainedImage) expectContent(image string) {
	c.t.Helper()
	c.must(c.twin.CompareExport(c.ctx, c.node.Lunard, image))
	for name, want := range c.instants {
		c.must(want.CompareExport(c.ctx, c.node.Lunard, image+"@"+name))
	}
}

// expectChained fails unless the volume has exactly so many copy-before-write snapshots, and so many damaged ones.
func (c *chainedImage) expectChained(wantChained, wantDamaged int) {
	c.t.Helper()
	all, err := c.node.API.Snapshots(c.ctx, lab.ClusterVolume)
	c.must(err)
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
		c.t.Fatalf("want %d copy-before-write and %d damaged snapshots: %+v", wantChained, wantDamaged, all)
	}
}

func (c *chainedImage) expectFormat(format api.SnapshotFormat, needsFeature bool) {
	c.t.Helper()
	v, err := c.node.API.Volume(c.ctx, lab.ClusterVolume)
	if err != nil || v.SnapshotFormat != format || v.NeedsCopyBeforeWrite != needsFeature {
		c.t.Fatalf("want the format %s and the need %t: %+v, %v", format, needsFeature, v.Volume, err)
	}
}

// backUp makes a restore point, and compares what it restores with the image.
func (c *chainedImage) backUp(wantFull bool) (result api.BackupRun) {
	c.t.Helper()
	folder := c.lab.Path("backups")
	c.must(os.MkdirAll(folder, 0o700))
	out := c.ctl("backup run %s --to %s --json", lab.ClusterVolume, folder)
	c.must(json.Unmarshal([]byte(out), &result))
	if im := result.Point.Images[0]; im.Full != wantFull || !wantFull && im.Stored > 2*mib {
		c.t.Fatalf("want a full copy: %t: %s", wantFull, out)
	}
	const restored = lab.ClusterVolume + "/restored.img"
	c.ctl("backup restore %s --from %s --as %s", lab.ClusterImage, folder, restored)
	c.must(c.twin.CompareExport(c.ctx, c.node.Lunard, restored))
	c.ctl("image delete %s --force", restored)
	c.change()
	return result
}

func (c *chainedImage) add() {
	c.t.Helper()
	c.ctl("volume add %s --name %s --allow-unfenced", c.node.Path.Path, lab.ClusterVolume)
}

// byHand calls do while the plain kernel has the ejected volume mounted.
func (c *chainedImage) byHand(do func(root string) error) {
	c.t.Helper()
	c.must(c.Device.DropCache())
	mount, err := c.lab.Mount(c.Device.Path, "by-hand", "xfs", 0)
	c.must(err)
	c.must(errors.Join(do(mount.Path), mount.Close()))
}

// awaitProblem waits until the status has a problem of that kind, or has none.
func (c *chainedImage) awaitProblem(kind string, want bool) {
	c.t.Helper()
	eventually.NoError(c.t, "the problem "+kind, func() error {
		status, err := c.node.API.Status(c.ctx)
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
	if out := c.ctl("snapshot list"); strings.Count(out, "copy-before-write") != 3 {
		t.Errorf("the list does not name the format:\n%s", out)
	}

	c.ctl("volume set %s --snapshot-format reflink", lab.ClusterVolume)
	c.expectFormat(api.FormatReflink, true)
	if out := c.ctl(convert); !strings.Contains(out, "3 snapshots converted") {
		t.Errorf("convert says %q", out)
	}
	c.expectFormat(api.FormatReflink, false)
	c.take("c")
	c.backUp(false)
	c.expectChained(0, 0)
	c.expectContent(lab.ClusterImage)

	c.must(c.Move(c.ctx, c.node))
	c.ctl("volume set %s --snapshot-format copy-before-write", lab.ClusterVolume)
	c.take("d")
	c.backUp(false)
	c.expectChained(2, 0)
	c.must(c.Eject(c.ctx))
	c.must(c.CheckFileSystem(c.ctx))
	c.byHand(func(root string) (err error) {
		_, err = lab.Run(c.ctx, "cmp", string(c.twin), filepath.Join(root, "disk.img"))
		for name, want := range c.instants {
			_, failed := lab.Run(c.ctx, "cmp", string(want), filepath.Join(root, ".lunar/snapshots", name, "disk.img"))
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
	c.ctl(unmap + " --force")
	c.ctl("volume eject %s --force", lab.ClusterVolume)
	c.byHand(func(root string) error {
		const fill = `at=0; for step in 16777216 262144 4096; do
			while fallocate -o $at -l $step "$0"; do at=$((at + step)); done; done`
		_, err := lab.Run(c.ctx, "sh", "-c", fill, filepath.Join(root, "filler"))
		return err
	})
	c.add()
	c.refuses("the volume is full", "volume eject "+lab.ClusterVolume)
	c.ctl("image delete %s/filler --force", lab.ClusterVolume)
	c.expectContent(lab.ClusterImage)
	c.ctl("volume eject %s", lab.ClusterVolume)
	c.must(c.CheckFileSystem(c.ctx))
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
		c.must(n.Stop())
	}
	c.must(os.Rename(c.lab.Path(c.node.Name+"-state"), c.lab.Path("lost-state")))
	c.must(c.node.Start(c.ctx))
	add := fmt.Sprintf("volume add %s --name %s --allow-unfenced", c.node.Path.Path, lab.ClusterVolume)
	c.refuses("another cluster", add)
	c.ctl("%s --take-over", add)
	c.expectChained(2, 0)
	c.expectContent(lab.ClusterImage)
}

// TestCopyBeforeWriteDamage repairs a volume, and then uses the snapshots that a write outside Lunar has damaged.
func TestCopyBeforeWriteDamage(t *testing.T) {
	c := newChainedImage(t, lab.ClusterConfig{OtherSize: volumeSize})
	c.ctl("volume add %s --name %s --format xfs --allow-unfenced", c.node.OtherPath.Path, lab.OtherVolume)
	c.take("a")
	c.backUp(true)
	c.ctl("volume repair %s --wait", lab.ClusterVolume)
	c.expectChained(2, 0) // it has found nothing

	c.ctl(unmap + " --force")
	c.ctl("volume eject %s --force", lab.ClusterVolume)
	c.must(c.Device.DropCache())
	_, err := lab.Run(c.ctx, "xfs_db", "-x", "-c", "agi 3", "-c", "write -d freecount 3", c.Device.Path)
	c.must(err)
	c.add()
	c.expectChained(2, 0)
	c.expectContent(lab.ClusterImage)
	result, err := c.node.API.RepairVolume(c.ctx, lab.ClusterVolume, api.Repair{Wait: true}, func(api.RepairStep) {})
	if err != nil || !result.Repaired || len(result.Aftermath()) > 0 {
		t.Fatalf("repair: %+v, %v", result, err)
	}
	c.expectChained(2, 0) // it has changed no file
	c.expectContent(lab.ClusterImage)

	c.ctl("volume eject %s --force", lab.ClusterVolume)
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
		"image export " + lab.ClusterImage + "@a " + c.lab.Path("a.raw"),
		"image clone " + lab.ClusterImage + "@a " + lab.ClusterVolume + "/a.img",
		"snapshot revert " + lab.ClusterImage + "@a --force",
		"image move " + lab.ClusterImage + " " + lab.OtherVolume + "/ --force",
		"volume eject " + lab.ClusterVolume,
	} {
		c.refuses("damaged", line)
	}

	c.ctl(remap)
	c.must(c.node.AwaitLUN(c.ctx, lab.ClusterTarget))
	if warnings := c.backUp(true).Warnings; !strings.Contains(strings.Join(warnings, "\n"), "damaged") {
		t.Errorf("the full copy has the warnings %q", warnings)
	}
	c.backUp(false)
	c.ctl("snapshot delete %s@a --force", lab.ClusterImage)
	delete(c.instants, "a")
	c.awaitProblem("snapshot-damaged", false)
	c.take("b")
	c.must(c.Move(c.ctx, c.otherThanCoordinator()))
	c.expectChained(2, 0) // the damage does not spread
	c.expectContent(lab.ClusterImage)
}

func (c *chainedImage) otherThanCoordinator() *lab.ClusterNode {
	c.t.Helper()
	coordinator, err := c.Coordinator(c.ctx)
	c.must(err)
	return c.Others(coordinator)[0]
}

// TestCopyBeforeWriteMove moves an image with its snapshots to another volume.
func TestCopyBeforeWriteMove(t *testing.T) {
	c := newChainedImage(t, lab.ClusterConfig{OtherSize: volumeSize})
	c.ctl("volume add %s --name %s --format xfs --allow-unfenced", c.node.OtherPath.Path, lab.OtherVolume)
	c.take("a")
	c.take("b")
	c.take("c")
	c.expectChained(3, 0)
	c.ctl("image move %s %s/", lab.ClusterImage, lab.OtherVolume)
	c.change()
	c.expectContent(lab.OtherVolume + "/disk.img")
	c.expectChained(0, 0)
}
