package cluster

import (
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

// Without a cache, the nodes would read at least as much from the disk as the hosts read from them. The goal of
// 0.25 is left to `make bench`: the result is close to it on an idle machine, and above it on a busy machine.
func TestCloneBootOnOwnKernels(t *testing.T) {
	const limit = 0.5
	ctx, l := labtest.Open(t, testLimit, "qemu-io", "mkfs.xfs", "ip")
	c, err := l.Cluster(ctx, lab.ClusterConfig{OwnKernels: true, Lease: "60s"})
	labtest.Check(t, err)
	defer c.Blackout() // an orderly stop takes longer
	boot, err := load.BootClones(ctx, c)
	labtest.Check(t, err)
	share := float64(boot.DiskBytesRead) / float64(boot.HostBytesRead)
	t.Logf("%+v: %.3f", boot, share)
	if share == 0 || share > limit {
		t.Errorf("the nodes have read %.3f of the hosts' bytes from the disk, want some and at most %v", share, limit)
	}
}
