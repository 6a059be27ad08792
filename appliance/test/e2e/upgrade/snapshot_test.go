package upgrade

import (
	"fmt"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
)

// TestSnapshotsBesideAnOldNode shows that a node of release 5f3984c inherits no unfinished snapshot, unless
// it was downgraded meanwhile. Even then it serves none that is partial.
func TestSnapshotsBesideAnOldNode(t *testing.T) {
	const stride, pieces, size = 128 << 10, 300, 48 * mib
	ctx, l := labtest.Open(t, testLimit, "qemu-io", "mkfs.xfs", "xfs_repair", "ip")
	l.FinishDelay = time.Hour
	m := &mixedCluster{t: t, ctx: ctx, lab: l}
	must := func(err error) { t.Helper(); labtest.Check(t, err) }
	release := m.releaseDir("5f3984c")
	twin, err := l.NewTwin("twin", size)
	must(err)
	m.Cluster, err = l.Cluster(ctx, lab.ClusterConfig{Size: lunSize, FirstBin: release, Lease: lease})
	must(err)
	must(m.Serve(ctx, size))
	old, recent := m.Nodes[0], m.Nodes[1]
	url := recent.URL(lab.ClusterTarget)
	must(twin.Scatter(ctx, url, 0, stride, pieces, 0))
	instants := map[string]lab.TwinFile{}
	take := func(name string, unfinished bool) {
		t.Helper()
		set, err := recent.API.CreateSnapshot(ctx, api.CreateSnapshot{Name: name, Images: []string{lab.ClusterImage}})
		if err != nil || set.Unfinished != unfinished {
			t.Fatalf("snapshot %s: %+v, %v", name, set, err)
		}
		instants[name], err = twin.Copy(ctx, name)
		must(err)
		must(twin.Scatter(ctx, url, stride/2, 7*stride/2, 40, len(instants))) // data and holes in turn
	}
	startAs := func(bin string) {
		t.Helper()
		old.Bin = bin
		must(old.Restart(ctx))
		m.expectProgram(old, bin)
	}

	m.move(recent)
	must(recent.UseReflinks(ctx, lab.ClusterVolume))
	take("beside", false)
	must(old.Stop())
	take("while-it-is-down", false)
	startAs(l.Bin)
	eventually.NoError(t, "the upgrade is known", func() error {
		n, err := recent.API.Node(ctx, old.Name)
		if err == nil && len(n.Features) == 0 {
			err = fmt.Errorf("the node is still %+v", n.Node)
		}
		return err
	})
	take("upgraded", true)

	must(old.Stop())
	startAs(release)
	m.move(old)
	m.move(recent)
	delete(instants, "upgraded")
	left, err := recent.API.Snapshots(ctx, lab.ClusterVolume)
	if err != nil || len(left) != len(instants) {
		t.Errorf("after a term of the old node: %+v, %v", left, err)
	}
	for name, want := range instants {
		must(want.CompareExport(ctx, recent.Lunard, lab.ClusterImage+"@"+name))
	}
	must(twin.CompareExport(ctx, recent.Lunard, lab.ClusterImage))
	must(m.Eject(ctx))
	must(m.Stop())
	must(m.CheckFileSystem(ctx))
}
