package snapshot

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/bars"
)

const (
	mib          = int64(1) << 20
	imageSize    = 32 * mib
	limit        = 3 * time.Minute
	commandLimit = 30 * time.Second // of one command
	nodes        = 3
	writers      = 2 * nodes
	region       = writers * load.ChainRegion // of each image: what the writers use
)

// stallBar is how long a snapshot may stall I/O.
const stallBar = 200 * time.Millisecond

// imageCount returns LUNAR_IMAGES, or a small number for CI.
func imageCount() int {
	if n, err := strconv.Atoi(os.Getenv("LUNAR_IMAGES")); err == nil {
		return n
	}
	return 4
}

func TestMain(m *testing.M) { labtest.Main(m) }

func image(i int) string  { return fmt.Sprintf("%s/i%d.img", lab.ClusterVolume, i) }
func target(i int) string { return fmt.Sprintf("iqn.2026-01.lunar.test:i%d", i) }

// TestSnapshotsUnderLoad takes snapshots of several images while initiators write through all
// nodes.
func TestSnapshotsUnderLoad(t *testing.T) {
	ctx, l := labtest.Open(t, limit, "mkfs.xfs", "xfs_repair", "ip")
	c := labtest.StartCluster(ctx, t, l, lab.ClusterConfig{Nodes: nodes})
	c.AddEmptyVolume()
	var names, targets []string
	for i := range imageCount() {
		c.Check(c.Export(ctx, image(i), target(i), imageSize))
		names = append(names, image(i))
		targets = append(targets, target(i))
	}
	w := c.StartChains(writers, targets)
	var holds []time.Duration
	const taken = 3
	for s := range taken {
		c.Check(w.AwaitProgress(int64(imageCount() * 10)))
		set, err := c.Nodes[s%nodes].API.CreateSnapshot(ctx, api.CreateSnapshot{Images: names, Name: fmt.Sprint("s", s)})
		c.Check(err)
		holds = append(holds, time.Duration(set.HoldNS))
	}
	c.Check(w.AwaitProgress(int64(imageCount() * 10)))
	c.Check(w.Finish())
	slices.Sort(holds)
	t.Logf("%d images, %d writers on %d nodes: I/O was held for %v (bar %v)", imageCount(), writers, nodes, holds, stallBar)
	bars.PromiseWithMargin(t, "the longest hold", holds[len(holds)-1], stallBar, 5*time.Second)
	t.Log(w)
	for s := range taken {
		verifySnapshot(c, w, s)
	}
	verifyThroughFailover(c)
	finishClean(c)
}

// verifySnapshot reads a snapshot's images through a node, by clones.
func verifySnapshot(c *labtest.Cluster, w *load.ChainWriters, s int) {
	c.T.Helper()
	var all [][]byte
	for i := range imageCount() {
		data, err := readClone(c.Ctx, c.Nodes[(s+1)%nodes], fmt.Sprintf("%s@s%d", image(i), s),
			fmt.Sprintf("%s/s%d-%d.img", lab.ClusterVolume, s, i),
			fmt.Sprintf("iqn.2026-01.lunar.test:s%d-%d", s, i))
		c.Check(err)
		all = append(all, data)
	}
	if err := w.VerifyCopies(all); err != nil {
		c.T.Errorf("snapshot s%d: %v", s, err)
	}
}

// verifyThroughFailover reads a snapshot's image as a read-only LUN before and after the
// coordinator is killed. The snapshot must stay during that time.
func verifyThroughFailover(c *labtest.Cluster) {
	c.T.Helper()
	const name = "iqn.2026-01.lunar.test:snapshot"
	coordinator := c.CurrentCoordinator()
	n := c.Others(coordinator)[0]
	_, err := lab.CreateOpenTarget(c.Ctx, n.API, name)
	c.Check(err)
	lun, err := n.API.Map(c.Ctx, name, api.Map{Image: image(0) + "@s1"})
	c.Check(err)
	if !lun.ReadOnly {
		c.T.Errorf("%+v", lun)
	}
	before, err := read(c.Ctx, n, name)
	c.Check(err)
	c.Kill(coordinator)
	after, err := read(c.Ctx, n, name)
	c.Check(err)
	if len(before) == 0 || !bytes.Equal(before, after) {
		c.T.Error("the snapshot changed with the coordinator")
	}
	c.StartNodes(coordinator)
	c.Check(coordinator.AwaitLUN(c.Ctx, name))
	again, err := read(c.Ctx, coordinator, name)
	c.Check(err)
	if !bytes.Equal(before, again) {
		c.T.Error("the node that was killed reads another content")
	}
	for _, n := range c.Nodes {
		if err := n.API.DeleteSnapshot(c.Ctx, lab.ClusterVolume+"@s1", true); api.CodeOf(err) != api.Busy {
			c.T.Errorf("node %s deletes a snapshot that is mapped: %v", n.Name, err)
		}
	}
	c.Check(n.API.DeleteTarget(c.Ctx, name, true))
}

func readClone(ctx context.Context, n *lab.ClusterNode, from, to, target string) (data []byte, err error) {
	if _, err := n.API.CreateImage(ctx, api.CreateImage{From: from, Image: to}); err != nil {
		return nil, err
	}
	if _, err := lab.CreateOpenTarget(ctx, n.API, target); err != nil {
		return nil, err
	}
	if _, err := n.API.Map(ctx, target, api.Map{Image: to}); err != nil {
		return nil, err
	}
	return read(ctx, n, target)
}

// read reads what the writers have written, by a target's LUN 0.
func read(ctx context.Context, n *lab.ClusterNode, target string) (data []byte, err error) {
	if err := n.AwaitLUN(ctx, target); err != nil {
		return nil, err
	}
	s, err := load.Login(ctx, n.Portal(), target, "iqn.2026-01.lunar.test:reader", 1, commandLimit)
	if err != nil {
		return nil, err
	}
	defer s.Close()
	const part = 64 << 10
	for off := int64(0); off < region; off += part {
		var a load.CommandResult
		for try := 0; try < 8; try++ {
			if a, err = s.Do(load.Read(off, part), nil, part); err != nil || a.Key() != 6 {
				break
			}
		}
		if err := errors.Join(err, a.Err()); err != nil {
			return nil, err
		}
		data = append(data, a.Data...)
	}
	return data, nil
}

// finishClean deletes everything and checks the file system.
func finishClean(c *labtest.Cluster) {
	c.T.Helper()
	for s := range 2 {
		c.Check(c.Nodes[s].API.DeleteSnapshot(c.Ctx, fmt.Sprintf("%s@s%d", lab.ClusterVolume, s), true))
	}
	left, err := c.Nodes[2].API.Snapshots(c.Ctx, lab.ClusterVolume)
	c.Check(err)
	if len(left) != imageCount() {
		c.T.Errorf("%d snapshots are left of %d", len(left), imageCount())
	}
	c.EjectStopAndCheck()
}
