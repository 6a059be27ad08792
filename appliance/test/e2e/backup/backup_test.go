package backup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

// TestBackupUnderLoad backs up all images while initiators write through all nodes, and ends
// backups in every possible way.
func TestBackupUnderLoad(t *testing.T) {
	c := newCluster(t)
	w := c.StartChains(nodes, targets())
	c.Check(w.AwaitProgress(100))
	fullBackup(c, w, c.Lab.Dir)
	redirectedBackup(c, w)
	coordinatorMoved(c, w)
	runFromTwoNodes(c, w, c.Lab.Path("destination"))
	requesterKilled(c, w)
	toolNeverEnds(c, w)
	c.Check(w.Finish())
	t.Log(w)
	servingNodeKilled(c)
	c.EjectStopAndCheck()
}

// fullBackup copies all images by nbdcopy and by qemu-img, compares the copies, and looks for
// records that are missing.
func fullBackup(c *labtest.Cluster, w *load.ChainWriters, dir string) {
	c.T.Helper()
	asked, serving := c.Nodes[0], c.Nodes[1]
	b := beginBackup(c.Ctx, c.T, asked.Lunard, "--node", serving.Name, "--snapshot", "full", "--wait", "30s")
	coordinator := c.CurrentCoordinator()
	if coordinator != serving || len(b.Images) != images {
		c.T.Fatalf("%s coordinates, and not %s; %d images", coordinator.Name, serving.Name, len(b.Images))
	}
	c.T.Logf("%d images, I/O was held for %v", len(b.Images), time.Duration(b.HoldNS))
	second := beginBackup(c.Ctx, c.T, c.Nodes[2].Lunard, "--snapshot", "second", "--since", "full")
	if now, err := c.Coordinator(c.Ctx); err != nil || now != serving {
		c.T.Errorf("a second backup has moved the coordinator: %v", err)
	}
	c.Check(asked.Script(c.Ctx, "image create "+lab.ClusterVolume+"/later.img --size 1MiB"))
	var copies [][]byte
	for i, im := range b.Images {
		raw, qcow := filepath.Join(dir, fmt.Sprintf("i%d.raw", i)), filepath.Join(dir, fmt.Sprintf("i%d.qcow2", i))
		runTool(c.Ctx, c.T, "nbdcopy", im.URI, raw)
		c.Check(w.AwaitProgress(20))
		runTool(c.Ctx, c.T, "qemu-img", "convert", "-f", "raw", "-O", "qcow2", im.URI, qcow)
		runTool(c.Ctx, c.T, "qemu-img", "compare", "-f", "raw", "-F", "qcow2", raw, qcow)
		data, err := os.ReadFile(raw)
		c.Check(err)
		copies = append(copies, data)
	}
	if err := w.VerifyCopies(copies); err != nil {
		c.T.Error(err)
	}
	c.Check(asked.Script(c.Ctx, "backup end "+b.ID))
	data := runTool(c.Ctx, c.T, "nbdcopy", second.Images[0].URI, "-")
	c.Check(asked.Script(c.Ctx, "backup end "+lab.ClusterVolume))
	compareSnapshot(c.Ctx, c.T, asked, image(0)+"@second", []byte(data))
	for i, data := range copies {
		compareSnapshot(c.Ctx, c.T, c.Nodes[2], fmt.Sprintf("%s@full", image(i)), data)
	}
}

// compareSnapshot reads a snapshot's image independently of the backup and compares it with want.
func compareSnapshot(ctx context.Context, t *testing.T, n *lab.ClusterNode, name string, want []byte) {
	t.Helper()
	clone := lab.ClusterVolume + "/compare.img"
	_, err := n.API.CreateImage(ctx, api.CreateImage{From: name, Image: clone})
	labtest.Check(t, err)
	file := filepath.Join(t.TempDir(), "compare.raw")
	_, err = n.Ctl(ctx, "image", "export", clone, file)
	labtest.Check(t, err)
	got, err := os.ReadFile(file)
	labtest.Check(t, err)
	if string(got) != string(want) {
		t.Errorf("the copy of %s is not what the snapshot has", name)
	}
	labtest.Check(t, n.API.DeleteImage(ctx, clone, true))
}

// redirectedBackup checks that such a backup redirects all nodes and shows the reason, even if it
// is not the first one.
func redirectedBackup(c *labtest.Cluster, w *load.ChainWriters) {
	c.T.Helper()
	first := beginBackup(c.Ctx, c.T, c.Nodes[1].Lunard)
	b := beginBackup(c.Ctx, c.T, c.Nodes[2].Lunard, "--redirect", "--wait", "0s")
	for _, n := range c.Nodes {
		c.Check(n.AwaitState(c.Ctx, api.Redirected, time.Minute))
		if _, reason, err := n.State(c.Ctx); err != nil || !strings.HasPrefix(reason, "Backup") {
			c.T.Errorf("node %s: reason %q, %v", n.Name, reason, err)
		}
	}
	c.Check(w.AwaitProgress(20))
	c.Check(c.Nodes[1].Script(c.Ctx, "image resize "+lab.ClusterVolume+"/later.img --size 2MiB",
		"backup end "+first.ID))
	runTool(c.Ctx, c.T, "nbdcopy", b.Images[0].URI, "null:")
	_, err := c.Nodes[2].Ctl(c.Ctx, "backup", "end", b.ID)
	c.Check(err)
	for _, n := range c.Nodes {
		c.Check(n.AwaitState(c.Ctx, api.Direct, time.Minute))
	}
	awaitReleased(c, c.Nodes[0], b)
}

// coordinatorMoved renames an image and moves the volume. The backup must continue.
func coordinatorMoved(c *labtest.Cluster, w *load.ChainWriters) {
	c.T.Helper()
	b := beginBackup(c.Ctx, c.T, c.Nodes[0].Lunard, "--wait", "0s")
	before := filepath.Join(c.T.TempDir(), "before")
	runTool(c.Ctx, c.T, "nbdcopy", b.Images[1].URI, before)
	c.Check(c.Nodes[2].Script(c.Ctx, "image rename "+lab.ClusterVolume+"/later.img "+lab.ClusterVolume+"/renamed.img"))
	c.Check(c.Move(c.Ctx, c.Nodes[1]))
	c.Check(w.AwaitProgress(20))
	runTool(c.Ctx, c.T, "qemu-io", "-r", "-f", "raw", "-c", "read -P 0 0 2M", b.Images[images].URI)
	runTool(c.Ctx, c.T, "qemu-img", "compare", "-f", "raw", "-F", "raw", before, b.Images[1].URI)
	_, err := c.Nodes[1].Ctl(c.Ctx, "backup", "end", b.ID)
	c.Check(err)
	awaitReleased(c, c.Nodes[2], b)
}

// awaitBackup waits until a backup is running.
func awaitBackup(c *labtest.Cluster, n *lab.Lunard) (b api.Backup) {
	c.T.Helper()
	c.AwaitWithin(time.Minute, "a backup", func() error {
		all, err := listBackups(c.Ctx, n)
		if err != nil || len(all) != 1 || len(all[0].Images) == 0 {
			return fmt.Errorf("%d backups: %w", len(all), err)
		}
		b = all[0]
		return nil
	})
	return b
}

// requesterKilled kills the command that a backup is attached to, while another node serves it and
// a tool reads.
func requesterKilled(c *labtest.Cluster, w *load.ChainWriters) {
	c.T.Helper()
	asked := c.Nodes[0]
	p, err := c.Lab.Start(filepath.Join(c.Lab.Bin, "lunarctl"), "--socket", asked.Socket, "backup",
		"begin", lab.ClusterVolume, "--attached", "--node", c.Nodes[2].Name)
	c.Check(err)
	b := awaitBackup(c, c.Nodes[1].Lunard)
	reader, err := c.Lab.Start("qemu-io", "-r", "-f", "raw", "-c", "sleep 60000", b.Images[0].URI)
	c.Check(err)
	c.Check(w.AwaitProgress(20))
	p.Kill()
	c.T.Logf("requester killed: all was released after %v", awaitReleased(c, c.Nodes[1], b))
	reader.Kill()
}

// toolNeverEnds lets a backup reach its time limit while a tool has it open.
func toolNeverEnds(c *labtest.Cluster, w *load.ChainWriters) {
	c.T.Helper()
	const last = 2 * time.Second
	began := time.Now()
	b := beginBackup(c.Ctx, c.T, c.Nodes[1].Lunard, "--limit", last.String())
	reader, err := c.Lab.Start("qemu-io", "-r", "-f", "raw", "-c", "sleep 60000", b.Images[0].URI)
	c.Check(err)
	c.Check(w.AwaitProgress(20))
	awaitReleased(c, c.Nodes[0], b)
	took := time.Since(began)
	if took < last/2 {
		c.T.Errorf("it ended after %v", took)
	}
	c.T.Logf("a backup with a limit of %v was released after %v", last, took.Round(time.Millisecond))
	reader.Kill()
}

// servingNodeKilled kills the daemon that coordinates and serves. The snapshot must be deleted even
// though it is named.
func servingNodeKilled(c *labtest.Cluster) {
	c.T.Helper()
	b := beginBackup(c.Ctx, c.T, c.Nodes[0].Lunard, "--node", c.Nodes[2].Name, "--snapshot", "killed")
	c.Kill(c.Nodes[2])
	c.T.Logf("serving node killed: all was released after %v", awaitReleased(c, c.Nodes[0], b))
	c.StartNodes(c.Nodes[2])
}
