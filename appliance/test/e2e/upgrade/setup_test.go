package upgrade

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

const (
	mib       = int64(1) << 20
	testLimit = 6 * time.Minute // catches hangs; generous for a busy machine
	lunSize   = 1024 * mib
	imageSize = 256 * mib
	lease     = "10s" // safe on a busy machine
)

func TestMain(m *testing.M) { labtest.Main(m) }

// mixedCluster is a cluster whose first node runs an earlier release. Initiators write through all
// nodes to its one image.
type mixedCluster struct {
	*lab.Cluster
	t      *testing.T
	ctx    context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab    *lab.Lab
	ioLoad *load.ClusterLoad
	used   int64 // bytes that newRange has handed out
}

func newMixedCluster(t *testing.T, commit string) *mixedCluster {
	t.Helper()
	ctx, l := labtest.Open(t, testLimit, "qemu-io", "mkfs.xfs", "xfs_repair", "ip")
	m := &mixedCluster{t: t, ctx: ctx, lab: l}
	t.Cleanup(func() {
		if m.ioLoad != nil {
			m.ioLoad.Abandon()
		}
	})
	release := m.releaseDir(commit)
	var err error
	m.Cluster, err = l.Cluster(ctx, lab.ClusterConfig{Size: lunSize, FirstBin: release, Lease: lease})
	labtest.Check(t, err)
	m.expectProgram(m.Nodes[0], release)
	m.expectProgram(m.Nodes[1], l.Bin)
	labtest.Check(t, m.Serve(ctx, imageSize))
	m.ioLoad, err = load.StartClusterLoad(ctx, m.Cluster)
	labtest.Check(t, err)
	return m
}

// releaseDir returns the folder of a release's programs.
func (m *mixedCluster) releaseDir(commit string) string {
	m.t.Helper()
	return labtest.ReleaseDir(m.ctx, m.t, m.lab, commit)
}

// expectProgram fails the test unless the node's daemon is the program of that folder.
func (m *mixedCluster) expectProgram(n *lab.ClusterNode, dir string) {
	m.t.Helper()
	program, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", n.PID()))
	labtest.Check(m.t, err)
	if filepath.Dir(program) != dir {
		m.t.Fatalf("node %s runs %s, not that of %s", n.Name, program, dir)
	}
}
