package size

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/config"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/datapath/filesystem/agedxfs"
)

const (
	mib = int64(1) << 20
	gib = int64(1) << 30

	testLimit = 20 * time.Minute // only ends a hang
	waitLimit = 5 * time.Minute  // likewise, for one command or condition
	nodeMiB   = 2048             // XFS keeps each extent map in memory
)

func TestMain(m *testing.M) { labtest.Main(m) }

// setting returns a positive number from the environment, or else usual.
func setting(t *testing.T, name string, usual int64) int64 {
	t.Helper()
	text := os.Getenv(name)
	if text == "" {
		return usual
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n <= 0 {
		t.Fatalf("%s=%s is no positive number", name, text)
	}
	return n
}

// site is a cluster of three nodes with one volume on a sparse, slow disk.
type site struct {
	*lab.Cluster
	lab *lab.Lab
	t   *testing.T      // of the test or subtest that is running
	ctx context.Context //nolint:containedctx // of the test, whose helpers all need it

	latency    time.Duration
	largeSize  int64
	extentSize int64 // of both images
	sessions   uint32

	withContiguousSnapshot bool // each image also gets image.contiguous
}

// image is a fully written image whose extents are scattered. It reads as zeroes.
type image struct {
	path      string
	size      int64
	extents   int
	snapshots []string // as VOLUME/PATH@NAME; they share all extents with the image

	// These are chosen before createAged. None goes with snapshots.
	unfragmented bool // its extents stay in their order
	preallocated bool // its blocks stay unwritten, so a full copy has nothing to read
	halfWritten  bool // every other extent stays unwritten, as in a thin image after scattered writes

	contiguous string // a snapshot with the same blocks in their original order, so it differs almost everywhere
}

func (im *image) name() string   { return lab.ClusterVolume + "/" + im.path }
func (im *image) target() string { return "iqn.2026-01.lunar.test:" + im.path }

func newSite(t *testing.T) *site {
	t.Helper()
	return startSite(t, lab.ClusterConfig{}, "")
}

// startSite completes the configuration of a cluster, and starts the cluster in a lab of its own. Unless release is
// empty, the nodes run the release of that commit.
func startSite(t *testing.T, cluster lab.ClusterConfig, release string, tools ...string) *site {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=size runs it")
	}
	tools = append(tools, "mkfs.xfs", "xfs_db", "xfs_repair", "ip")
	ctx, l := labtest.Open(t, time.Duration(labtest.Runs(1))*testLimit, tools...)
	if release != "" {
		cluster.Bin = labtest.ReleaseDir(ctx, t, l, release)
	}
	s := &site{t: t, ctx: ctx, lab: l}
	s.latency = time.Duration(setting(t, "LUNAR_LATENCY_US", 1000)) * time.Microsecond
	s.largeSize = setting(t, "LUNAR_GIB", 1024) * gib
	s.extentSize = setting(t, "LUNAR_EXTENT_KIB", 256) << 10

	cluster.OwnKernels = true
	cluster.MiB = nodeMiB
	cluster.Size = 2*s.largeSize + 32*gib
	cluster.Sparse = true
	timings := labtest.FaultTimings(t, labtest.ExpiringLease())
	timings.InFlight = time.Duration(config.Default().Fence.InFlight)
	timings.Apply(&cluster)
	var err error
	s.Cluster, err = l.Cluster(ctx, cluster)
	s.check(err)
	t.Cleanup(func() { // an orderly stop would wait for the work that a test has left in the background
		for _, n := range s.Nodes {
			n.Host.PowerOff()
		}
	})
	first := s.Nodes[0]
	_, err = first.API.AddVolume(ctx, api.AddVolume{Device: first.Path.Path, Name: lab.ClusterVolume, Format: "xfs", AllowUnfenced: true})
	s.check(err)
	s.awaitVolume()
	s.setLatency(s.latency)
	return s
}

func (s *site) check(err error) {
	s.t.Helper()
	labtest.Check(s.t, err)
}

// bothSizes describes the small image and the large image.
func (s *site) bothSizes() []*image {
	return []*image{{path: "small", size: min(10*gib, s.largeSize/4)}, {path: "large", size: s.largeSize}}
}

// eachSize runs measure as a subtest for the small image, and then for the large one. It creates each image just before,
// with that many snapshots. The images are not exported, and no node has read their extent maps.
func (s *site) eachSize(snapshots int, measure func(t *testing.T, im *image)) {
	parent := s.t
	defer func() { s.t = parent }()
	for _, im := range s.bothSizes() {
		parent.Run(im.path, func(t *testing.T) {
			s.t = t
			s.createAged(im, snapshots)
			t.Logf("%s with %d extents and %d snapshots, at %v", api.FormatSize(im.size), im.extents, snapshots, s.latency)
			measure(t, im)
		})
	}
}

// preallocateScript runs in a node's kernel. A thick image would not do, because Lunar writes all its blocks.
const preallocateScript = `
mount -m -t xfs "$1" /run/volume
fallocate -l "$2" /run/volume/pool
fallocate -l "$3" "/run/volume/$4"
umount /run/volume`

// createAged has Lunar create an image and its snapshots, and then rewrites their extent maps.
func (s *site) createAged(im *image, snapshots int) {
	s.t.Helper()
	s.setLatency(0)
	defer s.setLatency(s.latency)
	first := s.Nodes[0]
	client := first.API
	_, err := client.CreateImage(s.ctx, api.CreateImage{Image: im.name(), Size: im.size})
	s.check(err)
	s.whileUnmounted(func(d *agedxfs.Disk) error {
		poolSize := agedxfs.PoolSize(1+snapshots, im.size/s.extentSize)
		_, err := first.Host.Shell(s.ctx, preallocateScript, first.Path.Path, fmt.Sprint(poolSize), fmt.Sprint(im.size), im.path)
		if err != nil || im.preallocated {
			return err
		}
		return d.MarkWritten(s.ctx, im.path)
	})
	if snapshots > 0 || s.withContiguousSnapshot {
		s.useFormat(api.FormatReflink) // only such snapshots have the image's extents
	}
	paths := []string{im.path}
	for i := range snapshots {
		name := fmt.Sprint(im.path, i+1)
		_, err := client.CreateSnapshot(s.ctx, api.CreateSnapshot{Images: []string{im.name()}, Name: name, Wait: true})
		s.check(err)
		im.snapshots = append(im.snapshots, im.name()+"@"+name)
		paths = append(paths, ".lunar/snapshots/"+name+"/"+im.path)
	}
	if s.withContiguousSnapshot {
		name := im.path + "-contiguous"
		_, err := client.CreateSnapshot(s.ctx, api.CreateSnapshot{Images: []string{im.name()}, Name: name, Wait: true})
		s.check(err)
		im.contiguous = im.name() + "@" + name
	}
	s.whileUnmounted(func(d *agedxfs.Disk) (err error) {
		switch {
		case im.preallocated:
			im.extents, err = d.ScatterUnwritten(s.ctx, "pool", s.extentSize, im.path)
		case im.halfWritten:
			im.extents, err = d.ScatterHalfWritten(s.ctx, "pool", s.extentSize, im.path)
		case !im.unfragmented:
			im.extents, err = d.Scatter(s.ctx, "pool", s.extentSize, paths...)
		}
		return err
	})
	s.check(client.DeleteImage(s.ctx, lab.ClusterVolume+"/pool", true))
}

// whileUnmounted takes the volume offline on all nodes, and lets edit change the disk.
func (s *site) whileUnmounted(edit func(*agedxfs.Disk) error) {
	s.t.Helper()
	coordinator := s.coordinator()
	for _, n := range append(s.Others(coordinator), coordinator) {
		s.check(n.API.OfflineVolume(s.ctx, lab.ClusterVolume, true))
	}
	disk, err := agedxfs.Open(s.LUN())
	s.check(err)
	s.check(edit(disk))
	for _, n := range s.Nodes {
		_, err := n.API.OnlineVolume(s.ctx, lab.ClusterVolume)
		s.check(err)
	}
	s.awaitVolume()
}

func (s *site) awaitVolume() {
	s.t.Helper()
	for _, n := range s.Nodes {
		s.check(n.AwaitState(s.ctx, api.Direct, waitLimit))
	}
}

func (s *site) setLatency(latency time.Duration) {
	for _, n := range s.Nodes {
		s.check(n.SlowPath(latency))
	}
}

func (s *site) coordinator() (n *lab.ClusterNode) {
	s.t.Helper()
	s.check(lab.Poll(waitLimit, func() (err error) {
		n, err = s.Coordinator(s.ctx)
		return err
	}))
	return n
}

// follower returns a node that does not coordinate the volume.
func (s *site) follower() *lab.ClusterNode { return s.Others(s.coordinator())[0] }

// export maps an image to a target of its own, and waits until all nodes serve it.
func (s *site) export(im *image) {
	s.t.Helper()
	client := s.Nodes[0].API
	_, err := lab.CreateOpenTarget(s.ctx, client, im.target())
	s.check(err)
	_, err = client.Map(s.ctx, im.target(), api.Map{Image: im.name()})
	s.check(err)
	for _, n := range s.Nodes {
		s.check(lab.Poll(waitLimit, func() error { return n.AwaitLUN(s.ctx, im.target()) }))
	}
}

func (s *site) ioCounters(n *lab.ClusterNode) lab.IOCounters {
	s.t.Helper()
	counters, err := n.IOCounters(s.ctx)
	s.check(err)
	return counters
}
