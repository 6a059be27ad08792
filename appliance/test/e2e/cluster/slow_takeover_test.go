package cluster

import (
	"testing"
	"time"

	"lunar/appliance/test/lab"
)

// TestSlowDiskInATakeoverOnOwnKernels moves the volume while a third node's disk keeps a write for
// longer than one try to follow may take. The new term has to wait for it, and to fence nobody.
func TestSlowDiskInATakeoverOnOwnKernels(t *testing.T) {
	skipUnlessLong(t)
	b := newRecallCluster(t)
	health := b.watchHealth()
	c := b.newRecallCase(0)
	ended := c.beginLateWrite(45 * time.Second)
	_, err := c.coordinator.API.MoveVolume(b.ctx, lab.ClusterVolume, b.Others(c.coordinator)[1].Name)
	t.Log("move:", err) // it may give up waiting
	verify := c.unmapAndReuse()
	ended()
	verify()
	health.expectOnly()
	b.ejectAndCheck()
}
