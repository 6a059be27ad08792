package upgrade

import (
	"cmp"
	"context"
	"strings"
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

// mixedCluster is a cluster with nodes of earlier releases. Initiators write through all nodes to its one image.
type mixedCluster struct {
	*lab.Cluster
	t      *testing.T
	ctx    context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab    *lab.Lab
	ioLoad *load.ClusterLoad
	used   int64 // bytes that newRange has handed out
}

// openLab returns a mixedCluster without nodes.
func openLab(t *testing.T) *mixedCluster {
	t.Helper()
	return openLabFor(t, testLimit)
}

func openLabFor(t *testing.T, limit time.Duration, tools ...string) *mixedCluster {
	t.Helper()
	ctx, l := labtest.Open(t, limit, append(tools, "qemu-io", "mkfs.xfs", "xfs_repair", "ip")...)
	m := &mixedCluster{t: t, ctx: ctx, lab: l}
	t.Cleanup(func() {
		if m.ioLoad != nil {
			m.ioLoad.Abandon()
		}
	})
	return m
}

// serve starts the nodes and exports the image.
func (m *mixedCluster) serve(c lab.ClusterConfig) {
	m.t.Helper()
	c.Size = cmp.Or(c.Size, lunSize)
	var err error
	m.Cluster, err = m.lab.Cluster(m.ctx, c)
	labtest.Check(m.t, err)
	labtest.Check(m.t, m.Serve(m.ctx, imageSize))
}

func (m *mixedCluster) startLoad() {
	m.t.Helper()
	var err error
	m.ioLoad, err = load.StartClusterLoad(m.ctx, m.Cluster)
	labtest.Check(m.t, err)
}

// releaseDir returns the folder of a release's programs.
func (m *mixedCluster) releaseDir(commit string) string {
	m.t.Helper()
	return labtest.ReleaseDir(m.ctx, m.t, m.lab, commit)
}

// expectRelease fails the test unless the node's daemon reports that release.
func (m *mixedCluster) expectRelease(n *lab.ClusterNode, want string) {
	m.t.Helper()
	if v, err := n.API.Version(m.ctx); err != nil || !strings.HasPrefix(v.Version, want) {
		m.t.Fatalf("node %s runs %q, not %s: %v", n.Name, v.Version, want, err)
	}
}
