package mirror

import (
	"bytes"
	"testing"
	"time"

	"lunar/appliance/test/load"
)

// TestMirror is the main path, on two servers and a witness.
func TestMirror(t *testing.T) {
	s := newTestCluster(t, twoServers(), 10*time.Minute)
	s.serve()
	s.run(
		step{"move", (*testCluster).move},
		step{"kill", (*testCluster).killPrimary},
		step{"primary-off", (*testCluster).powerOffPrimary})
	s.ejectAndCheck()
}

// checkTheChecks takes a host's block from one disk for a moment. Both checks of the disks must notice that. The hosts
// must be stopped.
func (s *testCluster) checkTheChecks() {
	disk, ledger := s.diskOf(s.secondary()), s.hosts.ledger()
	s.Check(ledger.CheckDisk(disk))
	disk.Cache.Flush()
	block, magic := make([]byte, load.Block), []byte("LUNR\x01")
	at := int64(0)
	for ; !bytes.HasPrefix(block, magic); at += load.Block {
		_, err := disk.File.ReadAt(block, at)
		s.Check(err)
	}
	at -= load.Block
	_, err := disk.File.WriteAt(make([]byte, load.Block), at)
	s.Check(err)
	if ledger.CheckDisk(disk) == nil || s.AwaitEqualCopies(time.Second) == nil {
		s.T.Errorf("the loss of the block at byte %d has gone unnoticed", at)
	}
	_, err = disk.File.WriteAt(block, at)
	s.Check(err)
}

func (s *testCluster) move() {
	_, secondary := s.roles()
	s.keepingBothCurrent(func() {
		s.pause("a planned move", plannedBar, s.Nodes, func() { s.Check(s.Move(s.Ctx, secondary)) })
	})
	if now, _ := s.roles(); now != secondary {
		s.T.Errorf("%s coordinates after the move to %s", now.Name, secondary.Name)
	}
}

func (s *testCluster) killPrimary() {
	primary, _ := s.roles()
	s.Harmed[primary] = true
	s.survive("kill -9 of the primary's lunard", lostServerBar, s.Others(primary), primary.Kill)
}

func (s *testCluster) powerOffPrimary() {
	primary, secondary := s.roles()
	s.survive("power-off of the primary", lostServerBar, s.Others(primary), func() { s.powerOff(primary) })
	s.awaitStruckOut(secondary, primary)
}
