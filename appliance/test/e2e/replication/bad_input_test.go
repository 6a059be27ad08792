package replication

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// hasNoReplica fails if a refused command has left one.
func hasNoReplica(sites ...*site) {
	for _, s := range sites {
		s.t.Helper()
		if all := ask[[]api.Replica](s, "replica list"); len(all) > 0 {
			s.t.Errorf("%s has %+v", s.name, all)
		}
	}
}

// A point that does not fit must leave the last one, and room for the far site's own hosts.
func TestFarVolumeIsFull(t *testing.T) {
	skipUnlessLong(t)
	near, far, _ := pairedSites(t, lab.ClusterConfig{}, lab.ClusterConfig{})
	d, own := near.createDisk("vm/disk.img", 128*mib), far.createDisk("own.img", 16*mib)
	near.write(d, 4*mib, 0)
	near.replicate("vm", far)
	last := near.copyOf(d)
	free := ask[api.Status](far, "status").Free
	far.ctl("image create %s/ballast.img --thick --size %d", volume, (free-32*mib)/mib*mib)
	near.change(d, fmt.Sprintf("write -P 1 0 %d", 96*mib))

	near.refuses("grow the volume", "replica run vm")
	near.awaitProblem("vm", api.HealthWarning, api.HealthCritical)
	far.write(own, 8*mib, 0)
	far.holds("vm", "", last)

	far.ctl("image delete %s/ballast.img --force", volume)
	newest := far.replica("vm").Newest
	far.awaitReplica("vm", func(r api.Replica) bool { return r.Newest != newest }) // without a further order
	far.holds("vm", "", d)
	far.serves(own)
}

func TestVolumeIsExt4(t *testing.T) {
	skipUnlessLong(t)
	near, far, _ := pairedSites(t, lab.ClusterConfig{}, lab.ClusterConfig{Format: "ext4"})
	near.createDisk("one/disk.img", 8*mib)
	far.createDisk("two/disk.img", 8*mib)
	near.refuses("XFS", "replica create one %s/one --site far --to %[1]s", volume)
	far.refuses("XFS", "replica create two %s/two --site near --to %[1]s", volume)
	hasNoReplica(near, far)
}

// TestClocksDiffer gives the far site a kernel whose clock is wrong by a day. Each site is the primary once.
func TestClocksDiffer(t *testing.T) {
	skipUnlessLong(t)
	for name, ahead := range map[string]time.Duration{"ahead": 24 * time.Hour, "behind": -24 * time.Hour} {
		t.Run(name, func(t *testing.T) {
			near, far := newSite(t, "near").start(lab.ClusterConfig{}), newSite(t, "far")
			far.lab.ClockAhead = ahead
			near.pair(far.start(lab.ClusterConfig{OwnKernels: true, Nodes: 1, Lease: "60s"}))
			if got := time.Until(ask[api.Status](far, "status").Time); (got - ahead).Abs() > time.Hour {
				t.Fatalf("the far clock is %v ahead", got)
			}
			d := near.createDisk("vm/disk.img", 8*mib)
			near.replicate("vm", far)
			for _, pair := range [][2]*site{{near, far}, {far, near}} {
				from, to := pair[0], pair[1]
				to.ctl("replica set vm --keep within=6h")
				from.write(d, mib, 0)
				first, was := from.run("vm"), from.copyOf(d)
				from.write(d, mib, mib)
				began := time.Now()
				from.run("vm")
				ended := time.Now()
				from.hasAgeBetween("vm", began, ended)
				to.hasAgeBetween("vm", began, ended)
				to.holds("vm", first.Name, was)
				to.failOver("vm", from)
				to.serves(d)
			}
		})
	}
}

// hasAgeBetween checks what the status says of a point that was taken between two times of this machine.
func (s *site) hasAgeBetween(name string, began, ended time.Time) {
	s.t.Helper()
	const slack = time.Minute // an age may be too high by the time that messages take
	least := time.Since(ended)
	status, err := s.node().API.Status(s.ctx)
	s.check(err)
	most := time.Since(began) + slack
	r := status.Replicas[slices.IndexFunc(status.Replicas, func(r api.Replica) bool { return r.Name == name })]
	if behind := time.Duration(r.BehindNS); behind < least || behind > most {
		s.t.Errorf("%s is %v behind, not %v to %v", s.name, behind, least, most)
	}
	if since := status.Time.Sub(r.LastSuccess); since.Abs() > most {
		s.t.Errorf("%s had its last success %v ago", s.name, since)
	}
	if i := slices.IndexFunc(status.Problems, isOfReplica); i >= 0 {
		s.t.Errorf("%s: %+v", s.name, status.Problems[i])
	}
}

// replicaSnapshots returns the names of the snapshots that hold the points of all replicas.
func (s *site) replicaSnapshots() (names []string) {
	s.t.Helper()
	space, err := s.node().API.SnapshotSpace(s.ctx, volume)
	s.check(err)
	for _, owner := range space.Owners {
		if owner.Kind == api.OwnerReplica {
			names = append(names, owner.Snapshots...)
		}
	}
	if len(names) == 0 {
		s.t.Fatalf("%s has no snapshot of a replica: %+v", s.name, space)
	}
	return names
}

// comesToKeep waits until the site's only replica has least to most points, and the volume no others.
func (s *site) comesToKeep(name string, least, most int) {
	s.t.Helper()
	s.await(func() error {
		points, snapshots := s.replica(name).Points, s.replicaSnapshots()
		if n := len(points); n < least || n > most || len(snapshots) != n {
			return fmt.Errorf("%d points have the snapshots %v", n, snapshots)
		}
		return nil
	})
}

// TestBaseIsDeleted takes away all points that a transfer could build on: at each side, as points and as snapshots.
func TestBaseIsDeleted(t *testing.T) {
	skipUnlessLong(t)
	near, far, link := pairedSites(t, lab.ClusterConfig{}, lab.ClusterConfig{})
	d := near.createDisk("vm/disk.img", 64*mib)
	near.write(d, 8*mib, 0)
	near.replicate("vm", far)
	deletePoints := func(s *site) {
		for _, p := range s.replica("vm").Points {
			s.ctl("replica delete vm --point %s --force", p.Name)
		}
	}
	deleteSnapshots := func(s *site) {
		for _, name := range s.replicaSnapshots() {
			if _, err := s.try("snapshot delete %s@%s --force", volume, name); err != nil &&
				slices.Contains(s.replicaSnapshots(), name) { // else it has expired
				s.check(err)
			}
		}
	}
	offset := int64(0)
	for _, s := range []*site{near, far} {
		for _, remove := range []func(*site){deletePoints, deleteSnapshots} {
			// A change that is taken back hides from a comparison with the wrong base.
			offset += mib
			near.change(d, fmt.Sprintf("write -P 9 %d %d", 32*mib+offset, mib))
			near.run("vm")
			near.change(d, fmt.Sprintf("discard %d %d", 32*mib+offset, mib))
			near.write(d, mib, offset)
			near.carries(link, mib, 4*mib, func() { // the primary may send a point before it is asked to
				remove(s)
				near.runAgain("vm")
			})
			far.holds("vm", "", d)
			near.write(d, mib, 16*mib)
			near.sentAtMost(near.run("vm"), mib)
		}
	}
	far.failOver("vm", near)
	far.serves(d)
}

// The sender's administrator must not get beyond what the far one allows, nor at the points that it keeps.
func TestPeerIsConfined(t *testing.T) {
	skipUnlessLong(t)
	near, far, _ := pairedSites(t, lab.ClusterConfig{}, lab.ClusterConfig{})
	far.ctl("site set near --allow %s/standby", volume)
	d := near.createDisk("vm/disk.img", 8*mib)
	near.write(d, mib, 0)
	for _, to := range []string{volume, volume + "/standby-2", "Volume2/standby"} {
		near.refuses("allow", "replica create vm %s/vm --site far --to %s", volume, to)
	}
	near.refuses("dot path components", "replica create vm %s/vm --site far --to %[1]s/standby/../elsewhere", volume)
	hasNoReplica(near, far)

	near.ctl("replica create vm %s/vm --site far --to %[1]s/standby --keep 1", volume)
	first, good := near.awaitFirstCopy("vm").Newest, near.copyOf(d)
	for range 20 { // more than the far retention counts
		near.write(d, 64<<10, 0)
		near.run("vm")
	}
	near.comesToKeep("vm", 1, 1)
	far.comesToKeep("vm", 13, 20) // the last 12, and the first of each minute
	far.ctl("site set near --allow %s/elsewhere", volume)
	near.refuses("allow", "replica run vm")
	near.ctl("replica delete vm --force")
	near.ctl("site remove far --force")
	far.holds("vm", first, good)
	far.ctl("site remove near --force")
	far.refuses("--unplanned", "replica failover vm --yes")
	far.ctl("replica failover vm --unplanned --keep-identity --point %s --yes", first)
	far.serves(good)
}
