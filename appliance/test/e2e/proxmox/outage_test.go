package proxmox

import (
	"testing"
	"time"

	"lunar/appliance/test/lab"
)

// TestPVEMaintenance starts a guest while one Lunar node is down, and then restarts the two others in
// turn. The guest can reach only the first meanwhile.
func TestPVEMaintenance(t *testing.T) {
	s, nodes := kernelSite(t, lab.ClusterConfig{Nodes: 3}, 1)
	a, others := nodes[0], s.cluster.Nodes[1:]
	disk := a.newGuest(100)
	var writer *guestWriter
	s.restart(s.cluster.Nodes[0], func() {
		writer = s.keepWriting(a.startGuest(100, disk), disk)
		a.await(pathsAre(2))
	})
	for i, n := range others {
		a.sweepUntil(pathsAre(3))
		check(t, lab.Poll(5*time.Minute, func() error {
			_, err := s.api.DrainNode(s.ctx, n.Name)
			return err
		}))
		s.restart(n, func() {
			third := others[1-i].Portal()
			check(t, a.kernel.CutPortal(s.ctx, third))
			a.await(pathsAre(1))
			writer.awaitProgress()
			check(t, a.kernel.RestorePortal(s.ctx, third))
		})
		check(t, s.api.ResumeNode(s.ctx, n.Name))
	}
	a.sweepUntil(pathsAre(3))
	writer.verify()
}
