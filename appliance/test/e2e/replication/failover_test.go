package replication

import (
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
	"lunar/iscsi/scsi"
)

// diverged returns the names of a replica's points that have diverged.
func (s *site) diverged(name string) (names []string) {
	s.t.Helper()
	for _, p := range s.replica(name).Points {
		if p.Diverged {
			names = append(names, p.Name)
		}
	}
	return names
}

// keepsDiverged fails unless the last point that has diverged has these disks.
func (s *site) keepsDiverged(name string, disks ...*disk) {
	s.t.Helper()
	names := s.diverged(name)
	if len(names) == 0 {
		s.t.Fatalf("%s: no point has diverged: %+v", s.name, s.replica(name))
	}
	s.holds(name, names[len(names)-1], disks...)
}

// TestSiteIsLost kills a whole site, fails over to a point that is not the newest, and goes back.
func TestSiteIsLost(t *testing.T) {
	skipUnlessLong(t)
	near, far, link := pairedSites(t, lab.ClusterConfig{}, lab.ClusterConfig{})
	d := near.createDisk("vm/disk.img", 64*mib)
	near.write(d, 16*mib, 0)
	near.replicate("vm", far)
	chosen, atFar := near.replica("vm").Newest, near.copyOf(d)
	near.write(d, mib, 0)
	near.run("vm")
	passedOver := near.copyOf(d)
	near.write(d, mib, 30*mib) // this is never sent
	for _, n := range near.Nodes {
		n.Kill()
	}

	far.refuses("--unplanned", "replica failover vm --yes")
	far.refuses("--yes", "replica failover vm --unplanned")
	far.refuses("must choose their identities", "replica failover vm --unplanned --yes")
	far.hasImages()
	far.ctl("replica failover vm --unplanned --keep-identity --point %s --yes", chosen)
	far.serves(atFar)
	far.write(atFar, mib, 50*mib)

	near.restart()
	near.awaitRole("vm", api.ReplicaStale)
	near.awaitProblem("vm", api.HealthCritical)
	near.refuses("stale", "replica run vm")
	paths := near.login(d)
	expectPaths(paths, scsi.Unavailable)
	for _, p := range paths {
		p.Close()
	}
	far.serves(atFar)

	near.awaitNoSession()
	far.carries(link, mib, 4*mib, func() { // it sends unasked, as soon as there is a standby
		near.ctl("replica release vm --yes")
		near.hasImages()
		far.runAgain("vm")
	})
	near.holds("vm", "", atFar)
	near.failOver("vm", far)
	near.serves(atFar)

	for _, s := range []*site{near, far} {
		s.ctl("replica set vm --keep 1")
	}
	near.run("vm")
	near.run("vm")
	near.keepsDiverged("vm", d)
	far.keepsDiverged("vm", passedOver)
	near.refuses("--force", "replica delete vm --point %s", slices.Max(near.diverged("vm")))
}

// TestOldSiteIsChosen takes an unplanned failover back: the site that had taken over keeps its writes as a point.
func TestOldSiteIsChosen(t *testing.T) {
	skipUnlessLong(t)
	near, far, link := pairedSites(t, lab.ClusterConfig{}, lab.ClusterConfig{})
	d := near.createDisk("vm/disk.img", 16*mib)
	near.write(d, 4*mib, 0)
	near.replicate("vm", far)
	atFar := near.copyOf(d)
	near.check(link.Cut(near.ctx))
	far.ctl("replica failover vm --unplanned --keep-identity --yes")
	far.write(atFar, mib, 0)
	near.write(d, mib, 8*mib)
	near.check(link.Restore(near.ctx))
	near.awaitRole("vm", api.ReplicaStale)

	far.awaitNoSession()
	far.ctl("replica release vm --yes")
	near.ctl("replica failover vm --unplanned --keep-identity --yes")
	near.runAgain("vm")
	near.serves(d)
	far.holds("vm", "", d)
	far.keepsDiverged("vm", atFar)
}

// TestBothMadeFirst promotes both sites from one point while they cannot reach each other.
func TestBothMadeFirst(t *testing.T) {
	skipUnlessLong(t)
	near, far, link := pairedSites(t, lab.ClusterConfig{}, lab.ClusterConfig{})
	d := near.createDisk("vm/disk.img", 16*mib)
	near.write(d, 4*mib, 0)
	near.replicate("vm", far)
	near.check(link.Cut(near.ctx))
	near.awaitNoSession()
	near.ctl("replica release vm --yes")
	disks := map[*site]*disk{near: d, far: near.copyOf(d)}
	for s, d := range disks {
		s.ctl("replica failover vm --unplanned --keep-identity --yes")
		s.write(d, mib, 0)
	}
	near.check(link.Restore(near.ctx))

	var loser, winner *site
	near.await(func() error {
		for _, pair := range [][2]*site{{near, far}, {far, near}} {
			if loser, winner = pair[0], pair[1]; loser.replica("vm").Role == api.ReplicaStale {
				return nil
			}
		}
		_, err := near.try("replica run vm")
		if err == nil {
			t.Fatal("one primary has sent a point to another")
		}
		return err
	})
	loser.awaitProblem("vm", api.HealthCritical)
	loser.awaitNoSession()
	loser.ctl("replica release vm --yes")
	if winner.replica("vm").Role == api.ReplicaStale {
		winner.ctl("replica failover vm --unplanned --keep-identity --yes")
	}
	winner.runAgain("vm")
	winner.serves(disks[winner])
	loser.holds("vm", "", disks[winner])
	loser.keepsDiverged("vm", disks[loser])
}

// TestFailoverIsRefused has a planned failover meet a host at the primary, and an image in the way at the standby.
// The primary must go on as it was.
func TestFailoverIsRefused(t *testing.T) {
	skipUnlessLong(t)
	far, near, _ := pairedSites(t, lab.ClusterConfig{}, lab.ClusterConfig{})
	far.createDisk("vm/first.img", mib)
	far.replicate("vm", near)
	near.failOver("vm", far)

	// The original site may use a name until the replica has it.
	inTheWay := far.createDisk("vm/disk.img", 8*mib)
	far.write(inTheWay, mib, 0)
	d := near.createDisk(inTheWay.path, 16*mib)
	near.write(d, mib, 0)
	near.runAgain("vm")
	far.refuses(d.path, "replica failover vm --yes")
	far.refuses(d.path, "replica failover vm --unplanned --yes")
	far.serves(inTheWay)
	far.rename(inTheWay, "aside.img")

	const initiator = lab.InitiatorPrefix + "busy"
	host, err := load.Login(near.ctx, near.Nodes[0].Portal(), d.target, initiator, 1, time.Minute)
	near.check(err)
	defer host.Close()
	far.refuses(initiator, "replica failover vm --yes")
	near.refuses(initiator, "replica release vm --yes")
	near.write(d, mib, 4*mib)
	near.run("vm")
	near.write(d, mib, 8*mib)

	near.ctl("replica release vm --force --yes")
	far.ctl("replica failover vm --yes")
	far.serves(d, inTheWay)
}
