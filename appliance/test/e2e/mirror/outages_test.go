package mirror

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
)

// TestOutages has the double faults, after which the volume must serve from any current copy, and otherwise wait.
func TestOutages(t *testing.T) {
	skipUnlessLong(t)
	s := newTestCluster(t, twoServers(), 30*time.Minute)
	s.serve()
	s.run(
		step{"both-off", func(s *testCluster) { s.powerOff(s.Nodes...) }},
		step{"all-off", func(s *testCluster) { s.powerOff(s.Members()...) }},
		step{"only-primary-returns", onPrimary((*testCluster).returnAlone)},
		step{"only-secondary-returns", onSecondary((*testCluster).returnAlone)},
		step{"one-after-blackout", onSecondary((*testCluster).returnAfterBlackout)},
		step{"stop-primary-with-quorum", onPrimary((*testCluster).stopWithQuorum)},
		step{"stop-one-by-one", (*testCluster).stopOneByOne},
		step{"stop-together", (*testCluster).stopTogether},
		step{"stale-alone", (*testCluster).leaveStaleCopyAlone},
		step{"only-current-returns", (*testCluster).returnOnlyCurrentCopy},
		step{"resync-source-off", (*testCluster).loseSourceOfResync},
		step{"resync-target-off", (*testCluster).loseTargetOfResync},
		step{"resync-link", (*testCluster).cutLinkOfResync},
		step{"resync-target-disk", (*testCluster).failTargetOfResync},
		step{"resync-source-disk", (*testCluster).failSourceOfResync},
		step{"resync-source-gates", (*testCluster).killGatesOfResync},
		step{"resync-blackout", (*testCluster).cutAllPowerOfResync},
		step{"accept-loss", (*testCluster).acceptLoss})
	s.ejectAndCheck()
}

// checkWaits demands that a node which has booted and has a majority leaves its copy unused.
func (s *testCluster) checkWaits(n *lab.ClusterNode) {
	s.T.Helper()
	s.Await("a majority", func() error {
		c, err := n.API.Cluster(s.Ctx)
		for _, o := range c.Nodes {
			if o.Present != (o.Name == n.Name) && o.Name != s.Witness.Name {
				err = fmt.Errorf("%+v", o)
			}
		}
		return err
	})
	before := s.hosts.acknowledged()
	time.Sleep(2*s.lease + lostServerBar) // a takeover would have ended
	session, err := load.Login(s.Ctx, n.Portal(), lab.ClusterTarget, initiator+"-late", 1, plannedBar)
	s.Check(err)
	defer session.Close()
	s.Check(session.DeclareMultipath())
	if result, err := session.Do(load.Read(0, load.Block), nil, load.Block); err == nil && result.Err() == nil {
		s.T.Errorf("a host has read through %s", n.Name)
	}
	if more := s.hosts.acknowledged() - before; more > 0 {
		s.T.Errorf("%d writes were acknowledged", more)
	}
	if s.kernelCount(n, assembly+"|"+mounting) > 0 {
		s.T.Fatalf("%s has assembled or mounted its copy", n.Name)
	}
	v, err := n.API.Volume(s.Ctx, lab.ClusterVolume)
	s.Check(err)
	s.Logf("%s reports %s (%s), %+v", n.Name, v.State, v.Reason, v.Mirror.Copies)
}

// returnAlone cuts the power of both servers. Either copy has every acknowledged write.
func (s *testCluster) returnAlone(n *lab.ClusterNode) {
	s.powerOff(s.Nodes...)
	s.resumeWith(n)
}

func (s *testCluster) returnAfterBlackout(n *lab.ClusterNode) {
	s.powerOff(s.Members()...)
	s.resumeWith(n, s.Witness)
}

// resumeWith starts one server after a power cut. Writes must resume without an administrator, and none may be lost.
func (s *testCluster) resumeWith(n *lab.ClusterNode, voters ...*lab.ClusterNode) {
	ledger := s.hosts.ledger()
	for _, d := range s.Copies {
		s.Check(ledger.CheckDisk(d))
	}
	s.StartNodes(append(voters, n)...)
	s.awaitWrites(n)
	s.awaitStruckOut(n, s.Others(n)[0])
	s.checkCurrentDisks(n)
}

// stopWithQuorum stops a server whose vote the quorum needs. The other server must keep its lunard, and serve alone once
// the witness is back.
func (s *testCluster) stopWithQuorum(n *lab.ClusterNode) {
	survivor := s.Others(n)[0]
	s.Harmed[s.Witness] = true
	s.Check(s.Witness.Stop())
	s.awaitWrites(s.Nodes...)
	s.Harmed[n] = true
	s.Check(n.Stop())
	time.Sleep(2 * s.lease)
	s.Check(s.CheckDaemons())
	s.Harmed[survivor] = true // it loses its session
	s.StartNodes(s.Witness)
	s.awaitStruckOut(survivor, n)
	s.awaitWrites(survivor)
}

// stopOneByOne stops the last server after the quorum has gone. Its guard must have no reason to kill it.
func (s *testCluster) stopOneByOne() {
	primary, secondary := s.roles()
	s.stopAndVerify()
	for _, n := range []*lab.ClusterNode{s.Witness, primary, secondary} {
		s.Harmed[n] = true
		s.Check(n.Stop())
	}
}

// stopTogether can take a copy and the quorum from the coordinator while it still unmounts.
func (s *testCluster) stopTogether() {
	for _, n := range s.Members() {
		s.Harmed[n] = true
	}
	s.Check(s.Stop())
}

// makeStale powers the secondary off, and lets the primary acknowledge writes alone.
func (s *testCluster) makeStale() (current, stale *lab.ClusterNode) {
	s.T.Helper()
	current, stale = s.roles()
	s.powerOff(stale)
	s.awaitStruckOut(current, stale)
	s.awaitWrites(current)
	return current, stale
}

func (s *testCluster) leaveStaleCopyAlone() {
	current, stale := s.makeStale()
	s.powerOff(current)
	s.StartNodes(stale)
	s.awaitCopy(stale, stale, api.CopyStale)
	s.checkWaits(stale)
	_, err := stale.API.UseMirrorCopy(s.Ctx, lab.ClusterVolume, api.UseMirrorCopy{Node: stale.Name})
	s.refused("use of the stale copy without AcceptLoss", err, "writes")
	s.checkWaits(stale)
}

// returnOnlyCurrentCopy shows that the only current copy needs no peer after a restart.
func (s *testCluster) returnOnlyCurrentCopy() {
	current, _ := s.makeStale()
	s.powerOff(current)
	s.StartNodes(current)
	s.awaitWrites(current)
}

// acceptLoss forces the stale copy online. When the other returns, it must give up its later writes.
func (s *testCluster) acceptLoss() {
	const before, lost = 0x51, 0x52
	current, stale := s.roles()
	s.stopAndVerify()
	s.bulk(current, "write", before, mib)
	s.powerOff(stale)
	s.awaitStruckOut(current, stale)
	s.bulk(current, "write", lost, mib)
	s.powerOff(current)
	s.StartNodes(stale)
	s.checkWaits(stale)
	_, err := stale.API.UseMirrorCopy(s.Ctx, lab.ClusterVolume, api.UseMirrorCopy{Node: stale.Name, AcceptLoss: true})
	s.Check(err)
	s.hosts.start(s.Ctx)
	s.awaitWrites(stale)
	s.bulk(stale, "read", before, mib)
	s.awaitWhole()
	s.move()
	s.bulk(current, "read", before, mib)
}

// resyncBytes take half a minute at slowResync.
const (
	resyncBytes = 32 * mib
	slowResync  = mib // per second
)

// duringResync causes a fault while the secondary catches up, and checks the writes that it had missed.
func (s *testCluster) duringResync(pattern byte, fault func(source, target *lab.ClusterNode)) {
	source, target := s.roles()
	s.limitResync(source, slowResync)
	s.Check(target.CutMirrorLink(s.Ctx))
	s.awaitStruckOut(source, target)
	s.bulk(source, "write", pattern, resyncBytes)
	s.Check(target.RestoreMirrorLink(s.Ctx))
	first := s.awaitCopy(source, target, api.CopyResyncing)
	s.Await("progress", func() error {
		c, err := source.Copy(s.Ctx, target)
		if err == nil && (c.State != api.CopyResyncing || c.Complete || c.Percent <= first.Percent || c.Remaining == 0) {
			err = fmt.Errorf("%+v, then %+v", first, c)
		}
		return err
	})
	fault(source, target)
	s.awaitWrites(source)
	s.limitResync(source, 0)
	s.awaitWhole()
	s.bulk(target, "read", pattern, resyncBytes)
}

func (s *testCluster) limitResync(through *lab.ClusterNode, bandwidth int64) {
	s.T.Helper()
	_, err := through.API.SetResyncLimit(s.Ctx, lab.ClusterVolume, api.SetResyncLimit{Bandwidth: bandwidth})
	s.Check(err)
}

// loseSourceOfResync leaves only a half-written copy, which must not serve.
func (s *testCluster) loseSourceOfResync() {
	s.duringResync(0x61, func(source, target *lab.ClusterNode) {
		before := s.kernelCount(target, assembly+"|"+mounting)
		s.powerOff(source)
		s.awaitCopy(target, target, api.CopyStale)
		time.Sleep(2*s.lease + lostServerBar)
		if s.kernelCount(target, assembly+"|"+mounting) != before {
			s.T.Fatalf("%s has assembled or mounted its half-written copy", target.Name)
		}
		s.StartNodes(source)
	})
}

func (s *testCluster) loseTargetOfResync() {
	s.duringResync(0x62, func(_, target *lab.ClusterNode) {
		s.survive("power-off of a resync's target", lostServerBar, s.Others(target), func() { s.powerOff(target) })
	})
}

func (s *testCluster) cutLinkOfResync() {
	s.duringResync(0x63, func(_, target *lab.ClusterNode) {
		s.survive("a cut of the link during a resync", lostServerBar, s.Nodes, func() {
			s.Check(target.CutMirrorLink(s.Ctx))
		})
		s.Check(target.RestoreMirrorLink(s.Ctx))
	})
}

func (s *testCluster) failTargetOfResync() {
	s.duringResync(0x64, func(source, target *lab.ClusterNode) {
		s.survive("a disk's failure during its resync", lostServerBar, s.Nodes, func() {
			s.diskOf(target).Fail(true)
			s.awaitCopy(source, target, api.CopyFailed)
		})
		s.diskOf(target).Fail(false)
	})
}

// failSourceOfResync makes the only current copy fail for a while. Hosts must wait, and the resync must skip nothing.
func (s *testCluster) failSourceOfResync() {
	s.duringResync(0x65, func(source, _ *lab.ClusterNode) {
		s.diskOf(source).Fail(true)
		time.Sleep(2 * lostServerBar)
		s.diskOf(source).Fail(false)
	})
}

func (s *testCluster) killGatesOfResync() {
	s.duringResync(0x66, func(source, _ *lab.ClusterNode) {
		s.Harmed[source] = true
		s.Check(source.SignalGates(syscall.SIGKILL))
		s.AwaitClosed("the end of lunard", source.Exited())
		s.StartNodes(source)
	})
}

// cutAllPowerOfResync also costs the target what its cache had of the resync.
func (s *testCluster) cutAllPowerOfResync() {
	s.duringResync(0x67, func(_, _ *lab.ClusterNode) {
		s.powerOff(s.Members()...)
		s.StartExited()
	})
}
