package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// A coordinator loses its quorum, and its unmount lasts beyond its deadline, as on a node with many volumes. The file
// system is shut down in time, so lunard must survive, and serve again when the quorum is back.
func TestSlowUnmountAfterQuorumLoss(t *testing.T) {
	b := newTestClusterOf(t, lab.ClusterConfig{Lease: labtest.ExpiringLease().String()}, testLimit)
	coordinator, err := b.Coordinator(b.ctx)
	labtest.Check(t, err)
	mount := openMountOf(t, coordinator)
	defer mount.Close()
	for _, n := range b.Others(coordinator) {
		labtest.Check(t, n.Isolate(b.ctx))
	}
	select {
	case <-coordinator.Exited():
		t.Fatal("the guard has killed a node whose file system was shut down")
	case <-time.After(b.lease + time.Second):
	}
	if err := unix.Mkdirat(int(mount.Fd()), "late", 0o700); !errors.Is(err, unix.EIO) {
		t.Errorf("creating a folder after the deadline: got %v, want EIO", err)
	}
	labtest.Check(t, mount.Close())
	for _, n := range b.Others(coordinator) {
		labtest.Check(t, n.Reconnect(b.ctx))
	}
	pid := coordinator.PID()
	b.awaitServing(coordinator)
	if coordinator.PID() != pid || strings.Contains(coordinator.Log(), "shutting volumes down") {
		t.Error("lunard was restarted")
	}
}

// openMountOf opens the root of the volume that the node's guard holds. The descriptor keeps the volume mounted.
func openMountOf(t *testing.T, n *lab.ClusterNode) *os.File {
	t.Helper()
	descriptors, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", n.PIDs()[1]))
	labtest.Check(t, err)
	for _, path := range descriptors {
		if info, err := os.Stat(path); err == nil && info.IsDir() {
			f, err := os.Open(path)
			labtest.Check(t, err)
			return f
		}
	}
	t.Fatal("the guard holds no mount")
	return nil
}
