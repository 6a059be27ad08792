package repair

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

const (
	mib       = int64(1) << 20
	limit     = 4 * time.Minute // catches hangs; generous for a busy machine
	imageSize = 256 * mib
	pieces    = 64        // of the fragmented part
	partBegin = 128 * mib // its offset; the writers stay below it
)

func TestMain(m *testing.M) { labtest.Main(m) }

// fileSystem describes a type of file system and its repair tools.
type fileSystem struct {
	name   string
	nodes  int // of the cluster under load
	damage [][]string
	before int // progress steps before a repair writes: estimate, redirect and check
	writes int // steps of the repair
	all    int // with the check after it
}

// The damage is a counter in a header, a link count and, on ext4, a bitmap that marks free blocks
// as used. The file systems still mount and take writes safely.
var fileSystems = []fileSystem{
	{"xfs", 3, [][]string{{"xfs_db", "-x", "-c", "agi 3", "-c", "write -d freecount 3"}}, 8, 4, 21},
	{"ext4", 2, [][]string{
		{"debugfs", "-w", "-R", "setb 30000 2000"}, {"debugfs", "-w", "-R", "set_inode_field <2> links_count 7"},
	}, 7, 5, 18},
}

// testCluster is a cluster with one image.
type testCluster struct {
	*lab.Cluster
	fs           fileSystem
	t            *testing.T
	ctx          context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab          *lab.Lab
	ioLoad       *load.ClusterLoad
	eventsReadAt time.Time // last call of hasNewEvent
}

func newTestCluster(t *testing.T, fs fileSystem, config lab.ClusterConfig, options ...func(*lab.Lab)) *testCluster {
	t.Helper()
	ctx, l := labtest.Open(t, time.Duration(labtest.Runs(1))*limit, "qemu-io", "mkfs.xfs", "xfs_repair",
		"xfs_db", "mkfs.ext4", "e2fsck", "debugfs", "ip")
	for _, option := range options {
		option(l)
	}
	b := &testCluster{t: t, ctx: ctx, lab: l, fs: fs}
	t.Cleanup(func() {
		if b.ioLoad != nil {
			b.ioLoad.Abandon()
		}
	})
	var err error
	config.Format = fs.name
	b.Cluster, err = l.Cluster(ctx, config)
	labtest.Check(t, err)
	labtest.Check(t, b.Serve(ctx, imageSize))
	return b
}

// startLoad starts writers through all nodes, which check what they read.
func (b *testCluster) startLoad() {
	b.t.Helper()
	var err error
	b.ioLoad, err = load.StartPacedClusterLoad(b.ctx, b.Cluster, 50*time.Millisecond)
	labtest.Check(b.t, err)
}

// startPatientLoad is startLoad for a test in which no path fails. A repair on a busy machine stalls I/O for longer
// than an initiator's usual limit.
func (b *testCluster) startPatientLoad() {
	b.t.Helper()
	var err error
	b.ioLoad, err = load.StartPatientClusterLoad(b.ctx, b.Cluster)
	labtest.Check(b.t, err)
}

// finish stops the writers, and reads through every node all that was acknowledged.
func (b *testCluster) finish() {
	b.t.Helper()
	b.ioLoad.Finish(b.ctx)
	for _, err := range b.ioLoad.Record.Errors() {
		b.t.Error(err)
	}
	b.t.Log(b.ioLoad)
}

// awaitProgress waits until the writers have written some more.
func (b *testCluster) awaitProgress() {
	b.t.Helper()
	before := b.ioLoad.Acknowledged()
	labtest.Check(b.t, lab.Poll(time.Minute, func() error {
		if n := b.ioLoad.Acknowledged(); n < before+200 {
			return fmt.Errorf("%d records were acknowledged, of 200", n-before)
		}
		return nil
	}))
}

// pieceByte returns the byte that fills a piece of the fragmented part.
func pieceByte(piece int) int { return piece%250 + 1 }

// fragment writes a part of the image out of order.
func (b *testCluster) fragment() {
	b.t.Helper()
	var commands []string
	for _, i := range rand.New(rand.NewPCG(1, 1)).Perm(pieces) {
		commands = append(commands, fmt.Sprintf("write -P %d %d %d", pieceByte(i), partBegin+int64(i)*mib, mib))
	}
	_, err := lab.QemuIO(b.ctx, b.Nodes[0].URL(lab.ClusterTarget), commands...)
	labtest.Check(b.t, err)
}

// verifyFragments reads the fragmented part through a node.
func (b *testCluster) verifyFragments(n *lab.ClusterNode) {
	b.t.Helper()
	var commands []string
	for i := range pieces {
		commands = append(commands, fmt.Sprintf("read -P %d %d %d", pieceByte(i), partBegin+int64(i)*mib, mib))
	}
	out, err := lab.QemuIO(b.ctx, n.URL(lab.ClusterTarget), commands...)
	labtest.Check(b.t, err)
	if bytes.Contains([]byte(out), []byte("verification failed")) {
		b.t.Errorf("through %s: %s", n.Name, out)
	}
}

// damage stops all nodes, flips bits of the volume's metadata, and starts them again.
func (b *testCluster) damage() {
	b.t.Helper()
	labtest.Check(b.t, b.Stop())
	labtest.Check(b.t, b.CheckFileSystem(b.ctx))
	for _, flip := range b.fs.damage {
		if out, err := lab.Run(b.ctx, append(flip, b.Device.Path)...); err != nil {
			b.t.Fatalf("%v: %v: %s", flip, err, out)
		}
	}
	labtest.Check(b.t, b.Device.DropCache())
	if b.CheckFileSystem(b.ctx) == nil {
		b.t.Fatal("nothing is found after the bits were flipped")
	}
	errs := make(chan error, len(b.Nodes))
	for _, n := range b.Nodes { // together: one alone has no majority
		go func() { errs <- n.Restart(b.ctx) }()
	}
	for range b.Nodes {
		labtest.Check(b.t, <-errs)
	}
}

// repair requests a repair through a node; step receives its progress.
func (b *testCluster) repair(n *lab.ClusterNode, r api.Repair, step func(api.RepairStep)) (api.RepairResult, error) {
	return n.API.RepairVolume(b.ctx, lab.ClusterVolume, r, step)
}
