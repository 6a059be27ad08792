package mirror

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/vdisk"
)

// TestRecovery has the operator's work when it is interrupted, or follows a restore of the database.
func TestRecovery(t *testing.T) {
	skipUnlessLong(t)
	s := newTestCluster(t, threeServers(), 30*time.Minute)
	s.serve()
	s.run(
		step{"offline", (*testCluster).refuseOfflineOfLastCopy},
		step{"restore-stale", (*testCluster).restoreBesideStaleCopy},
		step{"restore-replaced", (*testCluster).restoreAfterReplacement},
		step{"grow-hang", (*testCluster).hangDiskOfGrow},
		step{"grow-power", (*testCluster).cutPowerOfGrow},
		step{"eject-killed", (*testCluster).ejectBesideKilledDaemon})
	s.ejectAndCheck()
}

func (s *testCluster) refuseOfflineOfLastCopy() {
	primary, secondary := s.roles()
	s.Check(secondary.CutMirrorLink(s.Ctx))
	s.awaitStruckOut(primary, secondary)
	s.refused("taking the last current copy offline", primary.API.OfflineVolume(s.Ctx, lab.ClusterVolume, false), "copy")
	s.Check(secondary.RestoreMirrorLink(s.Ctx))
}

// saveDatabase returns a function that restores the present database.
func (s *testCluster) saveDatabase() (restore func()) {
	file := filepath.Join(filepath.Dir(s.Nodes[0].ConfigPath), fmt.Sprint("saved-", time.Now().UnixNano()))
	s.Check(s.Nodes[0].Script(s.Ctx, "cluster save --unencrypted "+file))
	return func() {
		s.stopAndVerify()
		for _, n := range s.Members() {
			s.Harmed[n] = true
		}
		s.Check(s.RestoreDatabase(s.Ctx, file))
	}
}

// checkNoMount demands that no node mounts the volume after do.
func (s *testCluster) checkNoMount(do func()) {
	s.T.Helper()
	count := func() (mounts int) {
		for _, n := range s.Nodes {
			mounts += s.kernelCount(n, `XFS \(dm-\d+\): Mounting`)
		}
		return mounts
	}
	do()
	before := count()
	time.Sleep(2*s.lease + lostServerBar)
	v, err := s.Nodes[0].API.Volume(s.Ctx, lab.ClusterVolume)
	s.Check(err)
	if v.Coordinator != "" || count() != before {
		s.Fatalf("the volume was mounted")
	}
}

// restoreBesideStaleCopy restores a database in which a stale copy is still current (rule 13 of package gate).
func (s *testCluster) restoreBesideStaleCopy() {
	const pattern = 0x81
	primary, secondary := s.roles()
	restore := s.saveDatabase()
	s.Check(secondary.CutMirrorLink(s.Ctx))
	s.awaitStruckOut(primary, secondary)
	s.bulk(primary, "write", pattern, changedData)
	restore()
	s.hosts.start(s.Ctx)
	s.checkCurrentDisks(primary)
	if c := s.awaitCopy(primary, secondary, api.CopyStale); c.Complete {
		s.T.Errorf("the restored database has made a stale copy current: %+v", c)
	}
	s.Check(secondary.RestoreMirrorLink(s.Ctx))
	s.awaitWhole()
	s.Check(s.Move(s.Ctx, secondary))
	s.bulk(secondary, "read", pattern, changedData)
}

// replaceBoth moves both copies to other disks of their nodes.
func (s *testCluster) replaceBoth(disk int) {
	for range s.Copies {
		secondary := s.secondary()
		s.replaceCopy(secondary, secondary.Disks[disk])
		s.awaitWhole()
		s.move()
	}
}

// restoreAfterReplacement restores a database that names two removed disks. The volume is then ejected without a copy,
// and added again from disks that were never ejected.
func (s *testCluster) restoreAfterReplacement() {
	restore := s.saveDatabase()
	s.replaceBoth(largerDisk)
	s.checkNoMount(restore)
	third := s.third()
	s.Check(third.API.DeleteTarget(s.Ctx, lab.ClusterTarget, true))
	s.Check(third.API.EjectVolume(s.Ctx, lab.ClusterVolume))
	s.addAgainWith(true) // the node that was stopped first for the restore has a stale copy
}

// interruptGrow causes a fault while the secondary's disk holds back the superblock with the new size.
func (s *testCluster) interruptGrow(fault func(primary, secondary *lab.ClusterNode)) {
	primary, secondary := s.roles()
	s.stopAndVerify()
	before, err := primary.API.Volume(s.Ctx, lab.ClusterVolume)
	s.Check(err)
	began, magic := make(chan struct{}), []byte{0xfc, 0x4e, 0x2b, 0xa9}
	s.diskOf(secondary).Stall(vdisk.Stall{For: 2 * lostServerBar, Containing: magic, Began: began})
	grown := make(chan error, 1)
	go func() {
		_, err := primary.API.GrowVolume(s.Ctx, lab.ClusterVolume)
		grown <- err
	}()
	s.AwaitClosed("the write of a superblock", began)
	fault(primary, secondary)
	s.Logf("the interrupted grow has returned: %v", <-grown)
	s.awaitWhole()
	_, err = s.third().API.GrowVolume(s.Ctx, lab.ClusterVolume)
	s.Check(err)
	after, err := s.primary().API.Volume(s.Ctx, lab.ClusterVolume)
	s.Check(err)
	if after.Size-before.Size < 60*mib {
		s.T.Errorf("the volume has %d bytes after the repeated grow, and had %d", after.Size, before.Size)
	}
}

func (s *testCluster) hangDiskOfGrow() { s.interruptGrow(s.awaitStruckOut) }

func (s *testCluster) cutPowerOfGrow() {
	s.replaceBoth(largestDisk)
	s.interruptGrow(func(primary, secondary *lab.ClusterNode) {
		s.powerOff(primary)
		s.awaitStruckOut(secondary, primary)
	})
}

// ejectBesideKilledDaemon leaves a copy that the next lunard has to release.
func (s *testCluster) ejectBesideKilledDaemon() {
	primary, secondary := s.roles()
	s.stopAndVerify()
	s.Kill(secondary)
	s.Check(primary.API.DeleteTarget(s.Ctx, lab.ClusterTarget, true))
	s.Check(primary.API.EjectVolume(s.Ctx, lab.ClusterVolume))
	s.StartNodes(secondary)
	s.addAgainWith(true)
}
