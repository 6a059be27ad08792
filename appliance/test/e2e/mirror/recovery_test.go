package mirror

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"lunar/appliance/test/lab"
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
		step{"grow-link", (*testCluster).cutLinkOfGrow},
		step{"grow-power", (*testCluster).cutPowerOfGrow},
		step{"eject-killed", (*testCluster).ejectBesideKilledDaemon})
	s.ejectAndCheck()
}

func (s *testCluster) refuseOfflineOfLastCopy() {
	primary, secondary := s.roles()
	s.check(secondary.CutMirrorLink(s.ctx))
	s.awaitStruckOut(primary, secondary)
	s.refused("taking the last current copy offline", primary.API.OfflineVolume(s.ctx, lab.ClusterVolume, false), "copy")
	s.check(secondary.RestoreMirrorLink(s.ctx))
}

// saveDatabase returns a function that restores the present database.
func (s *testCluster) saveDatabase() (restore func()) {
	file := filepath.Join(filepath.Dir(s.Nodes[0].ConfigPath), fmt.Sprint("saved-", time.Now().UnixNano()))
	s.check(s.Nodes[0].Script(s.ctx, "cluster save --unencrypted "+file))
	return func() {
		s.stopAndVerify()
		for _, n := range s.Members() {
			s.harmed[n] = true
		}
		s.check(s.RestoreDatabase(s.ctx, file))
	}
}

// checkNoMount demands that no node mounts the volume after do.
func (s *testCluster) checkNoMount(do func()) {
	s.t.Helper()
	count := func() (mounts int) {
		for _, n := range s.Nodes {
			mounts += s.kernelCount(n, `XFS \(dm-\d+\): Mounting`)
		}
		return mounts
	}
	do()
	before := count()
	time.Sleep(2*s.lease + lostServerBar)
	v, err := s.Nodes[0].API.Volume(s.ctx, lab.ClusterVolume)
	s.check(err)
	if v.Coordinator != "" || count() != before {
		s.t.Fatalf("the volume was mounted\n%s", s.describe())
	}
}

// linkSecret returns the line with which a node's kernel authenticates the mirror's link.
func (s *testCluster) linkSecret(n *lab.ClusterNode) string {
	options := s.drbdOptions(n)
	line := regexp.MustCompile(`shared-secret.*`).FindString(options)
	if line == "" {
		s.t.Fatalf("the link has no secret:\n%s", options)
	}
	return line
}

// restoreBesideStaleCopy restores a database in which a stale copy is still current (rule 8).
func (s *testCluster) restoreBesideStaleCopy() {
	const pattern = 0x81
	primary, secondary := s.roles()
	secret := s.linkSecret(secondary)
	restore := s.saveDatabase()
	s.check(secondary.CutMirrorLink(s.ctx))
	s.awaitStruckOut(primary, secondary)
	s.bulk(primary, "write", pattern, changedData)
	s.checkNoMount(restore)
	s.check(secondary.RestoreMirrorLink(s.ctx))
	s.awaitWhole()
	if s.linkSecret(secondary) == secret {
		s.t.Error("the link has kept its secret, so an earlier order to discard changes would still work")
	}
	s.check(s.Move(s.ctx, secondary))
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
	s.check(third.API.DeleteTarget(s.ctx, lab.ClusterTarget, true))
	s.check(third.API.EjectVolume(s.ctx, lab.ClusterVolume))
	s.addAgain()
}

// interruptGrow lets the primary grow, while the secondary does not hear of it.
func (s *testCluster) interruptGrow(fault func(primary, secondary *lab.ClusterNode)) {
	primary, secondary := s.roles()
	s.stopAndVerify()
	before, err := primary.API.Volume(s.ctx, lab.ClusterVolume)
	s.check(err)
	resizes := s.kernelCount(primary, resizing)
	s.check(secondary.CutMirrorLink(s.ctx))
	grown := make(chan error, 1)
	go func() {
		_, err := primary.API.GrowVolume(s.ctx, lab.ClusterVolume)
		grown <- err
	}()
	s.await("the primary to grow", func() error {
		if s.kernelCount(primary, resizing) == resizes {
			return errors.New("its size is unchanged")
		}
		return nil
	})
	fault(primary, secondary)
	s.logf("the interrupted grow has returned: %v", <-grown)
	s.check(secondary.RestoreMirrorLink(s.ctx))
	s.awaitWhole()
	_, err = s.third().API.GrowVolume(s.ctx, lab.ClusterVolume)
	s.check(err)
	after, err := s.primary().API.Volume(s.ctx, lab.ClusterVolume)
	s.check(err)
	if after.Size-before.Size < 60*mib {
		s.t.Errorf("the volume has %d bytes after the repeated grow, and had %d", after.Size, before.Size)
	}
}

const resizing = `drbd\d+: size = `

func (s *testCluster) cutLinkOfGrow() { s.interruptGrow(s.awaitStruckOut) }

func (s *testCluster) cutPowerOfGrow() {
	s.replaceBoth(largestDisk)
	s.interruptGrow(func(primary, secondary *lab.ClusterNode) {
		s.powerOff(primary)
		s.awaitStruckOut(secondary, primary)
	})
}

// ejectBesideKilledDaemon leaves a copy attached, which the next lunard has to release.
func (s *testCluster) ejectBesideKilledDaemon() {
	primary, secondary := s.roles()
	s.stopAndVerify()
	s.harmed[secondary] = true
	secondary.Kill()
	s.check(primary.API.DeleteTarget(s.ctx, lab.ClusterTarget, true))
	s.check(primary.API.EjectVolume(s.ctx, lab.ClusterVolume))
	s.start(secondary)
	s.addAgain()
}
