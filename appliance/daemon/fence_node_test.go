package daemon

import (
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"lunar/appliance/api"
	"lunar/internal/eventually"
)

// n1 checks its own volumes and then asks n2. Before n2 checks, the volume moves from n2 to n1.
func TestFencingFollowsAMovingVolume(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	ctx := t.Context()
	c := newTestCluster(t, 3)
	client := c.all[0].client
	var moveOnRequest atomic.Bool
	c.all[1].logOptions = &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		isRequest := a.Key == slog.MessageKey && strings.Contains(a.Value.String(), "fenced by another's order")
		if isRequest && moveOnRequest.Swap(false) {
			if _, err := client.MoveVolume(ctx, "Volume1", "n1"); err != nil {
				t.Error(err)
			}
		}
		return a
	}}
	c.all[1].restart()
	c.exportImage(t)
	c.all[2].stop()
	eventually.True(t, "n3 is down", func() bool {
		n, err := client.Node(ctx, "n3")
		return err == nil && n.State == api.NodeDown
	})
	prepareMove := func() {
		_, err := client.MoveVolume(ctx, "Volume1", "n2")
		must(t, err)
		moveOnRequest.Store(true)
	}

	prepareMove()
	fenced, err := client.FenceNode(ctx, "n3", false)
	if err != nil || len(fenced.Volumes) != 1 || moveOnRequest.Load() {
		t.Errorf("fence: %+v, %v; move pending: %v", fenced, err, moveOnRequest.Load())
	}
	prepareMove()
	evicted, err := client.EvictNode(ctx, "n3", false)
	if err != nil || len(evicted.Fenced) != 1 || len(evicted.Notes) != 0 || moveOnRequest.Load() {
		t.Errorf("evict: %+v, %v; move pending: %v", evicted, err, moveOnRequest.Load())
	}
	c.all[1].stop() // the only voter stops last
}
