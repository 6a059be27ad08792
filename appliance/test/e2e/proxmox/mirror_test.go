package proxmox

import (
	"testing"
	"time"

	"lunar/appliance/test/lab"
)

// TestPVEOnMirror runs three Proxmox nodes with QEMU's initiator on two servers and a witness.
func TestPVEOnMirror(t *testing.T) {
	needCheckouts(t)
	s := clusterWith(t, lab.ClusterConfig{Nodes: 2, Witness: true, Mirror: true})
	check(t, s.cluster.AwaitCurrent(s.ctx, 5*time.Minute))
	s.runOnThreeNodes([]clusterPart{{"pvesm", testPvesm}, {"migration", testMigration}, {"failover", testLunarNodeAway}})
}
