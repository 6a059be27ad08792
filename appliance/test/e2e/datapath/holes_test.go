package datapath

import (
	"context"
	"testing"
	"time"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
)

// heldGrants holds back the grants that end recalls, as a stream does that has to reconnect.
type heldGrants struct {
	protocol.Coordinator
	release chan struct{}
}

type heldGrantsHolder struct {
	protocol.Holder
	release chan struct{}
}

func (c heldGrants) Attach(
	ctx context.Context, node protocol.NodeID, path string, h protocol.Holder,
) (protocol.Grant, protocol.HolderID, error) {
	return c.Coordinator.Attach(ctx, node, path, heldGrantsHolder{h, c.release})
}

func (h heldGrantsHolder) Publish(g protocol.Grant) {
	if g.Ends != 0 {
		<-h.release
	}
	h.Holder.Publish(g)
}

// checkNoHoleAt asks in every way whether the block at off, which has data, is a hole. The block
// lies behind a hole.
func checkNoHoleAt(t *testing.T, im *volume.Image, off int64) {
	t.Helper()
	if mapped, n := im.Mapped(off); !mapped {
		t.Errorf("Mapped reports a hole of %d bytes", n)
	}
	if mapped, n := im.Mapped(0); !mapped && n > off {
		t.Errorf("Mapped reports a hole of %d bytes from the start", n)
	}
	if e, _ := im.Layout().At(off); e.State.Zero() {
		t.Errorf("the layout has %v", e)
	}
}

func TestReturnedRangeIsNoHole(t *testing.T) {
	const at = 4 * mib
	release := make(chan struct{})
	defer close(release)
	n := start(t, scratchDevice(t, filesystem.XFS, 400*mib).Path, 1, overTheWire, func(n *node) {
		n.wrapCoordinator = func(n *node) protocol.Coordinator { return heldGrants{n.options.Coordinator, release} }
	})
	im := n.create("a.img", 8*mib)
	if e := n.awaitGrant(im, at); e.State != layout.Hole {
		t.Fatalf("granted %v", e)
	}
	n.openAsNeighbour("a.img").write(pattern(4096, 1), at)
	checkNoHoleAt(t, im, at)
	if mapped, n := im.MappedAt(at); !mapped {
		t.Errorf("MappedAt reports a hole of %d bytes", n)
	}
	if mapped, _ := im.Mapped(0); mapped {
		t.Error("a hole that is still granted counts as mapped")
	}
}

func TestPausedNodeKnowsNoHole(t *testing.T) {
	const at = 4 * mib
	n := start(t, scratchDevice(t, filesystem.XFS, 400*mib).Path, 1, overTheWire, func(n *node) {
		n.options.Redirected = 2 * time.Second // for which MappedAt waits
	})
	im, other := n.create("a.img", 8*mib), n.openAsNeighbour("a.img")
	n.awaitGrant(im, at)
	if err := n.vol.Suspend(ctx, volume.LeaseLost); err != nil {
		t.Fatal(err)
	}
	n.coord.Expel("n2", 1)
	other.write(pattern(4096, 1), at)
	checkNoHoleAt(t, im, at)
	if mapped, n := im.MappedAt(at); !mapped {
		t.Errorf("MappedAt reports a hole of %d bytes", n)
	}
}

// A file's size may be known by a call to the coordinator before the grant has come.
func TestNoHoleBeyondTheKnownSize(t *testing.T) {
	im := start(t, scratchDevice(t, filesystem.XFS, 400*mib).Path, 1).create("a.img", mib)
	if mapped, _ := im.Mapped(mib); !mapped {
		t.Error("a hole is reported where the layout ends")
	}
}
