package move

import (
	"cmp"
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
	pollPause = 40 * time.Millisecond
)

func TestMain(m *testing.M) { labtest.Main(m) }

func skipUnlessLong(t *testing.T) {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=move runs it")
	}
}

// twoVolumes is a cluster whose first node coordinates the first volume, and whose last node the other.
// Commands run on the last node.
type twoVolumes struct {
	*labtest.Cluster
	api    *api.Client // of the last node
	format string      // of the first volume; the other has XFS

	attentions []string // that hosts expect
}

// newTwoVolumes starts the nodes and adds the volumes. The defaults are two nodes and volumeSize.
func newTwoVolumes(t *testing.T, config lab.ClusterConfig) *twoVolumes {
	t.Helper()
	ctx, l := labtest.Open(t, testLimit, "ip", "mkfs.xfs", "xfs_repair", "qemu-img", "qemu-io")
	config.Nodes, config.Size = cmp.Or(config.Nodes, 2), cmp.Or(config.Size, volumeSize)
	config.OtherSize, config.Extra = config.Size, fmt.Sprintf("\n[namespace]\nmount = %q\n", l.Path(namespace))
	c := &twoVolumes{Cluster: labtest.StartCluster(ctx, t, l, config)}
	c.Via = c.last()
	c.PollPause = pollPause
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
	c.T.Helper()
	n, device := c.Nodes[0], c.Nodes[0].Path
	if name == other {
		n, device = c.last(), c.last().OtherPath
	}
	_, err := n.API.AddVolume(c.Ctx, api.AddVolume{Device: device.Path, Name: name, Format: format, AllowUnfenced: true})
	c.Check(err)
	c.AwaitVolume(name)
	c.PlaceCoordinator(name, n)
}

// file returns the path of an image in the last node's /ClusterStorage.
func (c *twoVolumes) file(image string) string { return c.fileOn(c.last(), image) }

func (c *twoVolumes) fileOn(n *lab.ClusterNode, image string) string {
	return filepath.Join(fmt.Sprintf("/proc/%d/root", n.PID()), c.Lab.Path(namespace), image)
}

func (c *twoVolumes) free(volume string) int64 {
	c.T.Helper()
	space, err := c.api.VolumeSpace(c.Ctx, volume)
	c.Check(err)
	return space.Free
}

// regains waits until a volume has as much free space as it once had. XFS frees deleted files in the background.
func (c *twoVolumes) regains(volume string, free int64) {
	c.T.Helper()
	c.Await("the space of "+volume, func() error {
		if now := c.free(volume); now < free-slack {
			return fmt.Errorf("%d bytes are free, not %d", now, free)
		}
		return nil
	})
}

// fill leaves that many bytes of a volume free, by the image filler.img.
func (c *twoVolumes) fill(volume string, left int64) {
	c.T.Helper()
	c.Ctl("image create %s/filler.img --thick --size %d", volume, (c.free(volume)-left)/mib*mib)
}

func (c *twoVolumes) image(name string) api.Image {
	c.T.Helper()
	im, err := c.api.Image(c.Ctx, name)
	c.Check(err)
	return im
}

// begin queues the move of an image to the same path on another volume.
func (c *twoVolumes) begin(image, volume string, bandwidth int64) api.ImageMove {
	c.T.Helper()
	r := api.MoveImage{Image: image, To: volume, MoveOptions: api.MoveOptions{Bandwidth: bandwidth}}
	plan, err := c.api.MoveImage(c.Ctx, r)
	c.Check(err)
	return *plan.Move
}

// beginSlowly returns a move that has copied a part, and needs a second for each further MiB.
func (c *twoVolumes) beginSlowly(image, volume string) api.ImageMove {
	c.T.Helper()
	m := c.awaitMove(c.begin(image, volume, mib), func(m api.ImageMove) bool { return m.Done > 0 })
	if m.State != api.MoveCopying {
		c.T.Fatalf("the move is %+v", m)
	}
	return m
}

// awaitMove waits until a move is as wanted, or has ended.
func (c *twoVolumes) awaitMove(m api.ImageMove, wanted func(api.ImageMove) bool) api.ImageMove {
	c.T.Helper()
	c.Await("the move of "+m.From, func() error {
		now, err := c.api.ImageMove(c.Ctx, m.ID)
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
	c.T.Helper()
	m = c.awaitMove(m, func(api.ImageMove) bool { return false })
	c.T.Logf("%s to %s: %s after %v, %d bytes, longest hold %v %s", m.From, m.To, m.State,
		m.Ended.Sub(m.Since).Round(time.Millisecond), m.Done, time.Duration(m.LongestHoldNS), m.Failure)
	if m.State != want || len(m.Warnings) > 0 {
		c.T.Fatalf("the move is not %s: %+v", want, m)
	}
	return m
}

// move moves a disk at full speed.
func (c *twoVolumes) move(d *disk, volume string) {
	c.T.Helper()
	d.image = c.ends(c.begin(d.image, volume, 0), api.MoveDone).To
}

// finish ejects the volumes, and fails unless they are sound and have exactly these images and snapshots.
func (c *twoVolumes) finish(names ...string) {
	c.T.Helper()
	targets, err := c.api.Targets(c.Ctx)
	c.Check(err)
	for _, target := range targets {
		c.Check(c.api.DeleteTarget(c.Ctx, target.Name, true))
	}
	for _, volume := range []string{first, other} {
		c.Await("eject "+volume, func() error { return c.api.EjectVolume(c.Ctx, volume) })
	}
	c.Check(c.Stop())
	found := slices.Concat(c.filesOn(first, c.Device, c.format), c.filesOn(other, c.OtherDevice, "xfs"))
	if slices.Sort(found); !slices.Equal(found, slices.Sorted(slices.Values(names))) {
		c.T.Errorf("the volumes have %q, not %q", found, names)
	}
}

// filesOn lists the files of an ejected volume, without Lunar's own notes.
func (c *twoVolumes) filesOn(volume string, device *lab.Loop, format string) (names []string) {
	c.T.Helper()
	c.Check(device.CheckFileSystem(c.Ctx, format))
	mount, err := c.Lab.Mount(device.Path, "after", format, unix.MS_RDONLY)
	c.Check(err)
	defer mount.Close()
	c.Check(fs.WalkDir(os.DirFS(mount.Path), ".", func(name string, entry fs.DirEntry, err error) error {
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
