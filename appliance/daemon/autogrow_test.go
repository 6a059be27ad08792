package daemon

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"lunar/internal/eventually"
)

// TestAutoGrow checks that a volume waits, with an alert, until every node sees the larger LUN.
func TestAutoGrow(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	ctx, two := t.Context(), c.all[1].client
	c.exportImage(t)
	_, err := two.MoveVolume(ctx, "Volume1", "n1")
	must(t, err)
	must(t, two.SetAutoGrow(ctx, "Volume1", true))
	alerted := func() bool {
		s, err := two.Status(ctx)
		must(t, err)
		return strings.Contains(fmt.Sprint(s.Problems), "node n2 sees 1GiB")
	}
	must(t, os.Truncate(c.file, 2<<30))
	must(t, c.loops[0].Grow())
	eventually.True(t, "an alert names the node that is behind", alerted)
	must(t, c.loops[1].Grow())
	eventually.True(t, "the volume has grown", func() bool {
		v, err := two.Volume(ctx, "Volume1")
		return !alerted() && err == nil && v.Size > 3<<29 && v.Growable == 0 && v.Nodes[0].DeviceSize == 2<<30
	})
}
