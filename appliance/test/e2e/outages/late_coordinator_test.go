package outages

import (
	"fmt"
	"regexp"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

// TestLUNsOpenWithTheLateCoordinator boots the coordinator last after a power cut. The other nodes have started
// without the LUN, and must open it as soon as the volume has a coordinator, not at their next periodic retry.
func TestLUNsOpenWithTheLateCoordinator(t *testing.T) {
	s := openArraySite(t)
	s.serve(lab.ClusterConfig{})
	late, early := s.Nodes[0], s.Nodes[1:]
	onNodes(t, s.Nodes, func(n *lab.ClusterNode) error { return n.PowerOff(s.ctx) })
	s.boot(early...)
	s.boot(late)
	for _, n := range early {
		labtest.Check(t, n.AwaitLUN(s.ctx, lab.ClusterTarget))
		delay := loggedAt(t, n, "a LUN is back").Sub(loggedAt(t, n, "coordinator followed"))
		t.Logf("%s opens the LUN %v after it has found the coordinator", n.Name, delay)
		bars.Promise(t, "opening the LUN on "+n.Name, delay, time.Second)
	}
}

// boot powers nodes on, and returns when their daemons are ready.
func (s *arraySite) boot(nodes ...*lab.ClusterNode) {
	for _, n := range nodes {
		labtest.Check(s.t, n.Host.PowerOn(s.ctx))
	}
	s.start(nodes...)
}

// loggedAt waits for a message in the log of a node's daemon, and returns the time of its first occurrence.
func loggedAt(t *testing.T, n *lab.ClusterNode, message string) (at time.Time) {
	t.Helper()
	line := regexp.MustCompile(`time=(\S+) level=\S+ msg="` + regexp.QuoteMeta(message))
	labtest.Check(t, lab.Poll(resumeLimit, func() (err error) {
		found := line.FindStringSubmatch(n.Log())
		if found == nil {
			return fmt.Errorf("%s has not logged %q", n.Name, message)
		}
		at, err = time.Parse(time.RFC3339, found[1])
		return err
	}))
	return at
}
