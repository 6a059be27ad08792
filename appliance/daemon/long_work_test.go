package daemon

import (
	"testing"

	"lunar/appliance/api"
)

// A revert takes as long as its image has extents. Attaches on all volumes need the change lock.
func TestRevertNeedsNoChangeLock(t *testing.T) {
	b := newTestNode(t)
	b.start()
	b.exportImage(b.disk())
	ctx := t.Context()
	must(t, b.client.Unmap(ctx, iqn, 0))
	_, err := b.client.CreateSnapshot(ctx, api.CreateSnapshot{Images: []string{"Volume1/disk.img"}, Name: "monday"})
	must(t, err)
	end, err := b.daemon.parts.changes.Acquire(ctx)
	must(t, err)
	defer end()
	_, err = b.daemon.parts.snapshots.Revert(ctx, "Volume1", "disk.img", "monday", true)
	must(t, err)
}
