package upgrade

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/config"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/release"
)

// TestRollingUpgrade moves the volume between a node of the previous release and new nodes, under
// verified I/O through all of them. The old node is killed as coordinator, and finally upgraded as
// coordinator.
func TestRollingUpgrade(t *testing.T) {
	m := openLab(t)
	m.serve(lab.ClusterConfig{FirstBin: m.releaseDir(Previous().Commit), Lease: lease})
	old, others := m.Nodes[0], m.Nodes[1:]
	m.expectRelease(old, release.Previous)
	m.expectRelease(others[0], release.Current)
	m.startLoad()
	m.writeFromAllNodes("the old node coordinates", old)
	m.attachThrough(old, others[0])
	m.writeFromAllNodes("a new node coordinates", others[0])
	m.writeFromAllNodes("the old node coordinates again", old)
	m.continueBackupChain(old, others[0])
	m.keepSnapshotAcrossReleases(old, others[0])

	old.Kill()
	m.awaitSuccessor(old)
	labtest.Check(t, old.Restart(m.ctx))
	m.ioLoad.FailBack()
	m.writeFromAllNodes("the old node is back after its death", others[1])

	m.move(old)
	began := time.Now()
	labtest.Check(t, old.Stop())
	old.Bin = m.lab.Bin
	labtest.Check(t, old.Restart(m.ctx))
	m.ioLoad.FailBack()
	m.expectRelease(old, release.Current)
	t.Logf("%s was updated within %v", old.Name, time.Since(began).Round(time.Millisecond))
	m.writeFromAllNodes("the updated node coordinates", old)

	m.finish()
}

// TestUpgradeOnOwnKernels upgrades a cluster of the previous release one node at a time, under verified I/O. In each
// mixed state, both releases coordinate while the other nodes write directly. With LUNAR_DEFAULTS, the nodes have the
// product's timing, which needs a machine that is otherwise idle.
func TestUpgradeOnOwnKernels(t *testing.T) {
	m := openLab(t)
	c := lab.ClusterConfig{OwnKernels: true, Bin: m.releaseDir(Previous().Commit)}
	if defaults := config.Default(); os.Getenv("LUNAR_DEFAULTS") != "" {
		c.Lease, c.InFlight = time.Duration(defaults.Cluster.Lease).String(), time.Duration(defaults.Fence.InFlight)
	}
	m.serve(c)
	m.startLoad()
	for i, n := range m.Nodes {
		m.expectRelease(n, release.Previous)
		m.writeFromAllNodes(n.Name+" coordinates before its upgrade", n)
		m.stop(n)
		m.startAs(m.lab.Bin, n)
		m.awaitLUN(n)
		m.ioLoad.FailBack()
		m.expectRelease(n, release.Current)
		m.writeFromAllNodes(n.Name+" coordinates after its upgrade", n)
		other := m.Nodes[(i+1)%len(m.Nodes)]
		if c, err := other.IOCounters(m.ctx); err != nil || c.DirectWrites == 0 {
			t.Errorf("node %s has not written directly: %+v, %v", other.Name, c, err)
		}
	}
	m.finish()
}

// writeFromAllNodes moves the volume to coordinator and writes from every node: into holes, over
// other nodes' data, with a snapshot, after its deletion and after UNMAP. Every node verifies the
// range after each step.
func (m *mixedCluster) writeFromAllNodes(role string, coordinator *lab.ClusterNode) {
	m.t.Helper()
	began := time.Now()
	m.move(coordinator)
	r := m.newRange()
	defer r.close()
	const sector, block = 512, 4 << 10
	step := func(what string, do func(node, at int)) {
		m.t.Helper()
		for node := range m.Nodes {
			do(node, node*share)
		}
		r.count()
		r.compare(role + ": " + what)
	}
	step("into holes", func(node, at int) {
		r.write(node, at+sector, sector)                      // a part of a block
		r.write(node, at+2*block, 3*block)                    // whole blocks
		r.write(node, at+6*block+sector, 2*block+block/2)     // across blocks
		r.write(node, (at+share/2)%len(r.want)+sector, block) // surrounded by holes
	})
	step("over another node's", func(node, at int) {
		other := (at + share) % len(r.want)
		r.write(node, other+sector, 3*sector)
		r.write(node, other+3*block, block)
	})
	r.expectMapped(2 * block)
	before := r.snapshot(m.Others(coordinator)[0])
	step("first ones after a snapshot", func(node, at int) {
		other := (at + 2*share) % len(r.want)
		r.write(node, other+2*block, block)
		r.write(node, other+4*block+sector, sector)
		r.write(node, other+12*block, block) // a hole in the snapshot too
	})
	r.compareSnapshot(role+": the snapshot", before)
	step("after its deletion", func(node, at int) { r.write(node, at+2*block, 3*block) })
	step("UNMAP", func(node, at int) { r.unmap(node, (at+share)%len(r.want), 4*block) })
	step("after UNMAP", func(node, at int) { r.write(node, at+block, block) })
	m.t.Logf("%s: all as written, %v", role, time.Since(began).Round(time.Millisecond))
}

// keepSnapshotAcrossReleases lets each release write under a snapshot that the other has taken, and read it afterwards.
func (m *mixedCluster) keepSnapshotAcrossReleases(old, recent *lab.ClusterNode) {
	for _, taker := range []*lab.ClusterNode{recent, old} {
		m.move(taker)
		r := m.newRange()
		r.write(0, 0, share)
		before := r.snapshot(taker)
		for i, coordinator := range []*lab.ClusterNode{old, recent, old, recent, taker} {
			m.move(coordinator)
			r.write(i%len(m.Nodes), i*share/2, share/2)
		}
		r.compareSnapshot("a snapshot of node "+taker.Name, before)
		r.close()
	}
}

// move makes a node the coordinator unless it already is.
func (m *mixedCluster) move(to *lab.ClusterNode) {
	m.t.Helper()
	now, err := m.Coordinator(m.ctx)
	labtest.Check(m.t, err)
	if now != to {
		labtest.Check(m.t, m.Move(m.ctx, to))
	}
}

// awaitSuccessor waits until a node other than dead is the coordinator.
func (m *mixedCluster) awaitSuccessor(dead *lab.ClusterNode) {
	m.t.Helper()
	others := &lab.Cluster{Nodes: m.Others(dead)}
	labtest.Check(m.t, lab.Poll(time.Minute, func() error {
		_, err := others.Coordinator(m.ctx)
		return err
	}))
}

// expectMapped asks every node for the status of a block that has been written.
func (r *verifiedRange) expectMapped(off int64) {
	r.m.t.Helper()
	for _, n := range r.m.Nodes {
		out, err := lab.Run(r.m.ctx, "qemu-img", "map", "-f", "raw", "--output=json",
			fmt.Sprint("--start-offset=", r.base+off), "--max-length=4k", n.URL(lab.ClusterTarget))
		if err != nil || !strings.Contains(out, `"data": true`) {
			r.m.t.Fatalf("node %s: %v: %s", n.Name, err, out)
		}
	}
}

// snapshot takes a snapshot of the image through a node, and returns the range's content in it.
func (r *verifiedRange) snapshot(through *lab.ClusterNode) []byte {
	r.m.t.Helper()
	order := api.CreateSnapshot{Images: []string{lab.ClusterImage}, Name: snapshotName}
	_, err := through.API.CreateSnapshot(r.m.ctx, order)
	labtest.Check(r.m.t, err)
	all, err := r.m.Nodes[1].API.Snapshots(r.m.ctx, lab.ClusterVolume)
	labtest.Check(r.m.t, err)
	if !slices.ContainsFunc(all, func(s api.Snapshot) bool { return s.Name == snapshotName && s.CopyBeforeWrite }) {
		r.m.t.Errorf("the snapshot lacks the default format: %+v", all)
	}
	return append([]byte{}, r.want...)
}

const (
	snapshotName   = "before"
	snapshotTarget = "iqn.2026-01.lunar.test:snapshot"
)

// compareSnapshot reads the snapshot through every node, and deletes it.
func (r *verifiedRange) compareSnapshot(what string, want []byte) {
	r.m.t.Helper()
	m := r.m
	n := m.Nodes[1]
	_, err := lab.CreateOpenTarget(m.ctx, n.API, snapshotTarget)
	labtest.Check(m.t, err)
	labtest.Check(m.t, lab.MapAsLUN0(m.ctx, n.API, snapshotTarget, lab.ClusterImage+"@"+snapshotName))
	for _, n := range m.Nodes {
		labtest.Check(m.t, n.AwaitLUN(m.ctx, snapshotTarget))
	}
	frozen := &verifiedRange{m: m, base: r.base, want: want, disks: m.disks(snapshotTarget)}
	frozen.compare(what)
	frozen.close()
	labtest.Check(m.t, n.API.DeleteTarget(m.ctx, snapshotTarget, true))
	// The other nodes close the snapshot a moment later.
	labtest.Check(m.t, lab.Poll(time.Minute, func() error {
		return n.API.DeleteSnapshot(m.ctx, lab.ClusterVolume+"@"+snapshotName, true)
	}))
}

// finish verifies the writers' data through every node and checks the file system.
func (m *mixedCluster) finish() {
	m.t.Helper()
	m.ioLoad.Finish(m.ctx)
	for _, err := range m.ioLoad.Record.Errors() {
		m.t.Error(err)
	}
	m.t.Log(m.ioLoad)
	labtest.Check(m.t, m.Eject(m.ctx))
	labtest.Check(m.t, m.Stop())
	labtest.Check(m.t, m.CheckFileSystem(m.ctx))
}
