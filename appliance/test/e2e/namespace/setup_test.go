package clusterfs

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const (
	mib       = int64(1) << 20
	testLimit = 6 * time.Minute
	imageSize = 64 * mib
	mount     = "cs" // of each node, in its own mount namespace
)

func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == mountProgram {
		if err := mountFolder(os.Args[1:]); err != nil {
			fmt.Fprintln(os.Stderr, "mount.fuse:", err)
			os.Exit(1)
		}
		return
	}
	labtest.Main(m)
}

// limit bounds a test; those of make suite NAME=namespace take longer.
func limit() time.Duration {
	if os.Getenv("LUNAR_LONG") != "" {
		return 45 * time.Minute
	}
	return testLimit
}

// testCluster is three nodes, each with the one volume in its namespace.
type testCluster struct {
	*lab.Cluster
	t   *testing.T
	ctx context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab *lab.Lab

	disk bool // the LUN lies on the disk, not in memory
}

func newTestCluster(t *testing.T) *testCluster {
	t.Helper()
	return newTestClusterOn(t, false)
}

func newTestClusterOn(t *testing.T, disk bool) *testCluster {
	t.Helper()
	if _, err := os.Stat("/dev/fuse"); err != nil {
		t.Skip(err)
	}
	ctx, l := labtest.Open(t, limit(), "qemu-io", "qemu-img", "fio", "mkfs.xfs", "xfs_repair", "ip")
	b := &testCluster{t: t, ctx: ctx, lab: l, disk: disk}
	var err error
	b.Cluster, err = l.Cluster(ctx, lab.ClusterConfig{Disk: disk, Extra: fmt.Sprintf("\n[namespace]\nmount = %q\n", l.Path(mount))})
	labtest.Check(t, err)
	labtest.Check(t, b.Serve(ctx, imageSize))
	return b
}

// pathOn returns a path into the volume within a node's private mount namespace.
func (b *testCluster) pathOn(n *lab.ClusterNode, path string) string {
	return filepath.Join(fmt.Sprintf("/proc/%d/root", n.PID()), b.lab.Path(mount), lab.ClusterVolume, path)
}

// roles returns the coordinator and the other nodes.
func (b *testCluster) roles() (coordinator *lab.ClusterNode, others []*lab.ClusterNode) {
	b.t.Helper()
	c, err := b.Coordinator(b.ctx)
	labtest.Check(b.t, err)
	return c, b.Others(c)
}

// ejectAndCheck takes everything offline and checks the file system.
func (b *testCluster) ejectAndCheck() {
	b.t.Helper()
	labtest.Check(b.t, b.Eject(b.ctx))
	labtest.Check(b.t, b.Stop())
	labtest.Check(b.t, b.CheckFileSystem(b.ctx))
}

func (b *testCluster) run(argv ...string) string {
	b.t.Helper()
	out, err := lab.Run(b.ctx, argv...)
	if err != nil {
		b.t.Fatalf("%v: %v\n%s", argv, err, out)
	}
	return out
}
