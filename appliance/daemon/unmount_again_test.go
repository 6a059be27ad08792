package daemon

import (
	"testing"
	"time"

	"lunar/appliance/config"
	"lunar/internal/eventually"
)

// An unmount that has failed does not leave the next term's mount with the guard.
func TestHandOverAfterFailedUnmount(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	b := newTestNode(t).inCluster()
	b.config.Cluster.Lease = config.Duration(12 * time.Second)
	c := b.start()
	_, err := c.InitCluster(t.Context())
	must(t, err)
	b.exportImage(b.disk())
	n := b.daemon.parts
	v := n.volumes.All()[0]
	pt := n.failover.Participant(v)
	hangs, err := pt.Coordinator(0).MountFD()
	must(t, err)
	must(t, pt.HandOverAndWait(t.Context(), "for the test"))
	if v.MountedBy.Load() == 0 {
		t.Fatal("the open descriptor has not kept the volume mounted")
	}
	must(t, hangs.Close())
	eventually.True(t, "the volume is mounted again", func() bool { return pt.Coordinator(0) != nil })
	epoch := pt.Coordinator(0).Epoch()
	must(t, pt.HandOverAndWait(t.Context(), "for the test"))
	eventually.True(t, "the next term", func() bool { return pt.KnownEpoch() > epoch && pt.Coordinator(0) != nil })
}
