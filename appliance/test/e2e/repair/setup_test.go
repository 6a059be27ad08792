package repair

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const (
	mib       = int64(1) << 20
	limit     = 4 * time.Minute // catches hangs; generous for a busy machine
	imageSize = 256 * mib
	pieces    = 64        // of the fragmented part
	partBegin = 128 * mib // its offset; the writers stay below it
	progress  = 200       // writes that show that the load goes on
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
	*labtest.Cluster
	fs           fileSystem
	eventsReadAt time.Time // last call of hasNewEvent
}

func newTestCluster(t *testing.T, fs fileSystem, config lab.ClusterConfig, options ...func(*lab.Lab)) *testCluster {
	t.Helper()
	ctx, l := labtest.Open(t, time.Duration(labtest.Runs(1))*limit, "qemu-io", "mkfs.xfs", "xfs_repair",
		"xfs_db", "mkfs.ext4", "e2fsck", "debugfs", "ip")
	for _, option := range options {
		option(l)
	}
	config.Format = fs.name
	b := &testCluster{Cluster: labtest.StartCluster(ctx, t, l, config), fs: fs}
	b.Check(b.Serve(ctx, imageSize))
	return b
}

// pieceByte returns the byte that fills a piece of the fragmented part.
func pieceByte(piece int) int { return piece%250 + 1 }

// fragment writes a part of the image out of order.
func (b *testCluster) fragment() {
	b.T.Helper()
	var commands []string
	for _, i := range rand.New(rand.NewPCG(1, 1)).Perm(pieces) {
		commands = append(commands, fmt.Sprintf("write -P %d %d %d", pieceByte(i), partBegin+int64(i)*mib, mib))
	}
	_, err := lab.QemuIO(b.Ctx, b.Nodes[0].URL(lab.ClusterTarget), commands...)
	b.Check(err)
}

// verifyFragments reads the fragmented part through a node.
func (b *testCluster) verifyFragments(n *lab.ClusterNode) {
	b.T.Helper()
	var commands []string
	for i := range pieces {
		commands = append(commands, fmt.Sprintf("read -P %d %d %d", pieceByte(i), partBegin+int64(i)*mib, mib))
	}
	out, err := lab.QemuIO(b.Ctx, n.URL(lab.ClusterTarget), commands...)
	b.Check(err)
	if bytes.Contains([]byte(out), []byte("verification failed")) {
		b.T.Errorf("through %s: %s", n.Name, out)
	}
}

// damage stops all nodes, flips bits of the volume's metadata, and starts them again.
func (b *testCluster) damage() {
	b.T.Helper()
	b.Check(b.Stop())
	b.Check(b.CheckFileSystem(b.Ctx))
	for _, flip := range b.fs.damage {
		if out, err := lab.Run(b.Ctx, append(flip, b.Device.Path)...); err != nil {
			b.T.Fatalf("%v: %v: %s", flip, err, out)
		}
	}
	b.Check(b.Device.DropCache())
	if b.CheckFileSystem(b.Ctx) == nil {
		b.T.Fatal("nothing is found after the bits were flipped")
	}
	b.RestartNodes(b.Nodes...)
}

// repair requests a repair through a node; step receives its progress.
func (b *testCluster) repair(n *lab.ClusterNode, r api.Repair, step func(api.RepairStep)) (api.RepairResult, error) {
	return n.API.RepairVolume(b.Ctx, lab.ClusterVolume, r, step)
}
