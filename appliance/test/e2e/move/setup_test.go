package move

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
)

const (
	mib        = 1 << 20
	first      = lab.ClusterVolume
	other      = lab.OtherVolume
	volumeSize = 512 * mib
	reserve    = 32 * mib // that a move leaves free on such a volume
	slack      = 2 * mib  // of a volume's free space, for inodes, folders and extent maps

	namespace = "ClusterStorage" // in the lab's folder
	testLimit = 20 * time.Minute
)

func TestMain(m *testing.M) { labtest.Main(m) }

func skipUnlessLong(t *testing.T) {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=move runs it")
	}
}

// twoVolumes is a cluster whose first node coordinates the first volume, and whose last node the other.
type twoVolumes struct {
	*lab.Cluster
	t      *testing.T
	ctx    context.Context
	lab    *lab.Lab
	api    *api.Client // of the last node
	format string      // of the first volume; the other has XFS

	attentions []string // that hosts expect
}

func newLab(t *testing.T) *twoVolumes {
	ctx, l := labtest.Open(t, testLimit, "ip", "mkfs.xfs", "xfs_repair", "qemu-img", "qemu-io")
	return &twoVolumes{t: t, ctx: ctx, lab: l}
}

// start starts the nodes and adds the volumes. The defaults are two nodes and volumeSize.
func (c *twoVolumes) start(config lab.ClusterConfig) *twoVolumes {
	c.t.Helper()
	config.Nodes, config.Size = cmp.Or(config.Nodes, 2), cmp.Or(config.Size, volumeSize)
	config.OtherSize, config.Extra = config.Size, fmt.Sprintf("\n[namespace]\nmount = %q\n", c.lab.Path(namespace))
	var err error
	c.Cluster, err = c.lab.Cluster(c.ctx, config)
	c.check(err)
	if !config.OwnKernels {
		c.attentions = []string{pathsChanged}
	}
	c.api, c.format = c.last().API, cmp.Or(config.Format, "xfs")
	c.addVolume(first, c.format)
	c.addVolume(other, "xfs")
	return c
}

func (c *twoVolumes) last() *lab.ClusterNode { return c.Nodes[len(c.Nodes)-1] }

// addVolume keeps the disk's file system if format is empty.
func (c *twoVolumes) addVolume(name, format string) {
	c.t.Helper()
	n, device := c.Nodes[0], c.Nodes[0].Path
	if name == other {
		n, device = c.last(), c.last().OtherPath
	}
	_, err := n.API.AddVolume(c.ctx, api.AddVolume{Device: device.Path, Name: name, Format: format, AllowUnfenced: true})
	c.check(err)
	c.awaitVolume(name)
	c.coordinate(name, n)
}

func (c *twoVolumes) coordinate(volume string, n *lab.ClusterNode) {
	c.t.Helper()
	c.await("hand "+volume+" to "+n.Name, func() error {
		now, err := c.CoordinatorOf(c.ctx, volume)
		if err == nil && now != n {
			_, err = c.api.MoveVolume(c.ctx, volume, n.Name)
		}
		return err
	})
	c.awaitVolume(volume)
}

func (c *twoVolumes) awaitVolume(name string) {
	c.t.Helper()
	for _, n := range c.Nodes {
		c.await(name+" on "+n.Name, func() error { _, err := n.API.Images(c.ctx, name); return err })
	}
}

func (c *twoVolumes) check(err error) {
	c.t.Helper()
	labtest.Check(c.t, err)
}

func (c *twoVolumes) await(what string, ready func() error) {
	c.t.Helper()
	eventually.NoError(c.t, what, func() error {
		err := ready()
		if err != nil {
			time.Sleep(20 * time.Millisecond)
		}
		return err
	})
}

// try runs lunarctl at the last node, with the words of a line.
func (c *twoVolumes) try(format string, args ...any) (string, error) {
	return c.last().Ctl(c.ctx, strings.Fields(fmt.Sprintf(format, args...))...)
}

// ctl is try for a command that has to succeed.
func (c *twoVolumes) ctl(format string, args ...any) string {
	c.t.Helper()
	out, err := c.try(format, args...)
	c.check(err)
	return out
}

// refuses is try for a command that has to fail, with a message that contains text.
func (c *twoVolumes) refuses(text, format string, args ...any) {
	c.t.Helper()
	line := fmt.Sprintf(format, args...)
	out, err := c.try("%s", line)
	if err == nil {
		c.t.Fatalf("%s has succeeded: %s", line, out)
	}
	_, message, _ := strings.Cut(err.Error(), "exit status")
	if c.t.Logf("%s:%s", line, message); !strings.Contains(message, text) {
		c.t.Errorf("that does not say %q", text)
	}
}

// file returns the path of an image in the last node's /ClusterStorage.
func (c *twoVolumes) file(image string) string { return c.fileOn(c.last(), image) }

func (c *twoVolumes) fileOn(n *lab.ClusterNode, image string) string {
	return filepath.Join(fmt.Sprintf("/proc/%d/root", n.PID()), c.lab.Path(namespace), image)
}

func (c *twoVolumes) free(volume string) int64 {
	c.t.Helper()
	space, err := c.api.VolumeSpace(c.ctx, volume)
	c.check(err)
	return space.Free
}

// regains waits until a volume has as much free space as it once had. XFS frees deleted files in the background.
func (c *twoVolumes) regains(volume string, free int64) {
	c.t.Helper()
	c.await("the space of "+volume, func() error {
		if now := c.free(volume); now < free-slack {
			return fmt.Errorf("%d bytes are free, not %d", now, free)
		}
		return nil
	})
}

// fill leaves that many bytes of a volume free, by the image filler.img.
func (c *twoVolumes) fill(volume string, left int64) {
	c.t.Helper()
	c.ctl("image create %s/filler.img --thick --size %d", volume, (c.free(volume)-left)/mib*mib)
}

func (c *twoVolumes) image(name string) api.Image {
	c.t.Helper()
	im, err := c.api.Image(c.ctx, name)
	c.check(err)
	return im
}

// begin queues the move of an image to the same path on another volume.
func (c *twoVolumes) begin(image, volume string, bandwidth int64) api.ImageMove {
	c.t.Helper()
	r := api.MoveImage{Image: image, To: volume, MoveOptions: api.MoveOptions{Bandwidth: bandwidth}}
	plan, err := c.api.MoveImage(c.ctx, r)
	c.check(err)
	return *plan.Move
}

// beginSlowly returns a move that has copied a part, and needs a second for each further MiB.
func (c *twoVolumes) beginSlowly(image, volume string) api.ImageMove {
	c.t.Helper()
	m := c.awaitMove(c.begin(image, volume, mib), func(m api.ImageMove) bool { return m.Done > 0 })
	if m.State != api.MoveCopying {
		c.t.Fatalf("the move is %+v", m)
	}
	return m
}

// awaitMove waits until a move is as wanted, or has ended.
func (c *twoVolumes) awaitMove(m api.ImageMove, wanted func(api.ImageMove) bool) api.ImageMove {
	c.t.Helper()
	c.await("the move of "+m.From, func() error {
		now, err := c.api.ImageMove(c.ctx, m.ID)
		if err != nil {
			return err
		}
		if m = now; !m.State.Ended() && !wanted(m) {
			return fmt.Errorf("it is %+v", m)
		}
		return nil
	})
	return m
}

// ends fails unless a move comes to that end.
func (c *twoVolumes) ends(m api.ImageMove, want api.MoveState) api.ImageMove {
	c.t.Helper()
	m = c.awaitMove(m, func(api.ImageMove) bool { return false })
	c.t.Logf("%s to %s: %s after %v, %d bytes, longest hold %v %s", m.From, m.To, m.State,
		m.Ended.Sub(m.Since).Round(time.Millisecond), m.Done, time.Duration(m.LongestHoldNS), m.Failure)
	if m.State != want || len(m.Warnings) > 0 {
		c.t.Fatalf("the move is not %s: %+v", want, m)
	}
	return m
}

// move moves a disk at full speed.
func (c *twoVolumes) move(d *disk, volume string) {
	c.t.Helper()
	d.image = c.ends(c.begin(d.image, volume, 0), api.MoveDone).To
}

// finish ejects the volumes, and fails unless they are sound and have exactly these images and snapshots.
func (c *twoVolumes) finish(names ...string) {
	c.t.Helper()
	targets, err := c.api.Targets(c.ctx)
	c.check(err)
	for _, target := range targets {
		c.check(c.api.DeleteTarget(c.ctx, target.Name, true))
	}
	for _, volume := range []string{first, other} {
		c.await("eject "+volume, func() error { return c.api.EjectVolume(c.ctx, volume) })
	}
	c.check(c.Stop())
	found := slices.Concat(c.filesOn(first, c.Device, c.format), c.filesOn(other, c.OtherDevice, "xfs"))
	if slices.Sort(found); !slices.Equal(found, slices.Sorted(slices.Values(names))) {
		c.t.Errorf("the volumes have %q, not %q", found, names)
	}
}

// filesOn lists the files of an ejected volume, without Lunar's own notes.
func (c *twoVolumes) filesOn(volume string, device *lab.Loop, format string) (names []string) {
	c.t.Helper()
	c.check(device.CheckFileSystem(c.ctx, format))
	mount, err := c.lab.Mount(device.Path, "after", format, unix.MS_RDONLY)
	c.check(err)
	defer mount.Close()
	c.check(fs.WalkDir(os.DirFS(mount.Path), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || path.Dir(name) == ".lunar" {
			return err
		}
		if inSnapshot, ok := strings.CutPrefix(name, ".lunar/snapshots/"); ok {
			snapshot, image, _ := strings.Cut(inSnapshot, "/")
			name = image + "@" + snapshot
		}
		names = append(names, volume+"/"+name)
		return nil
	}))
	return names
}
