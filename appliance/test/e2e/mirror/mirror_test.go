package mirror

import (
	"testing"
	"time"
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

func (s *testCluster) move() {
	_, secondary := s.roles()
	s.keepingBothCurrent(func() {
		s.pause("a planned move", plannedBar, s.Nodes, func() { s.check(s.Move(s.ctx, secondary)) })
	})
	if now, _ := s.roles(); now != secondary {
		s.t.Errorf("%s coordinates after the move to %s", now.Name, secondary.Name)
	}
}

func (s *testCluster) killPrimary() {
	primary, _ := s.roles()
	s.harmed[primary] = true
	s.survive("kill -9 of the primary's lunard", lostServerBar, s.Others(primary), primary.Kill)
}

func (s *testCluster) powerOffPrimary() {
	primary, secondary := s.roles()
	s.survive("power-off of the primary", lostServerBar, s.Others(primary), func() { s.powerOff(primary) })
	s.awaitStruckOut(secondary, primary)
}
