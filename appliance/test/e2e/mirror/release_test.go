package mirror

import (
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// TestLastRelease has a node of 0.7, the last release without mirrors. A mirror is refused until that node is upgraded,
// and keeps serving if the node is downgraded again.
func TestLastRelease(t *testing.T) {
	skipUnlessLong(t)
	s := newTestCluster(t, lab.ClusterConfig{}, 15*time.Minute)
	third := s.third()
	own, old := third.Bin, labtest.ReleaseDir(s.ctx, t, s.lab, "612151b")
	restart := func(bin string) {
		s.harmed[third] = true
		s.check(third.Stop())
		third.Bin = bin
		s.start(third)
	}
	restart(old)
	s.refuseMirror("a node of the last release", third.Name+".*mirrors", s.Copies...)
	restart(own)
	s.serve()
	s.run(step{"downgrade", func(s *testCluster) {
		s.stopAndVerify()
		restart(old)
		s.keepingBothCurrent(func() {
			for _, d := range s.Copies {
				s.check(s.Move(s.ctx, d.Node))
				s.bulk(d.Node, "write", 0x91, mib)
			}
		})
		s.check(s.checkDaemons())
		restart(own)
		s.check(third.AwaitLUN(s.ctx, lab.ClusterTarget))
		s.bulk(third, "read", 0x91, mib)
	}})
	s.ejectAndCheck()
}
