package volumes

import (
	"context"
	"strings"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/uring/uringtest"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

// deadCoordinator is the coordinator that the database still names after a power cut.
type deadCoordinator struct{ protocol.Coordinator }

func (deadCoordinator) Epoch() uint64 { return 8 }

func (deadCoordinator) ClaimLocks(context.Context, protocol.NodeID, uint64, protocol.Claim) (protocol.Claimed, error) {
	return protocol.Claimed{}, syscall.EHOSTDOWN
}

// openScratchVolume opens the data path of an empty loop device, without a coordinator.
func openScratchVolume(t *testing.T) *volume.Volume {
	t.Helper()
	engine := uringtest.Open(t, uring.Options{})
	dev, err := device.Open(loopdev.Scratch(t, 1<<20, loopdev.Options{}).Path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = dev.Close() })
	io, err := volume.Open(t.Context(), volume.Options{Device: dev, Engine: engine, Redirected: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = io.Close() })
	return io
}

func TestOpeningAnImageDoesNotOutwaitASlowFencing(t *testing.T) {
	io := openScratchVolume(t)
	ctx, cancel := context.WithTimeout(t.Context(), eventually.Limit)
	defer cancel()
	if err := io.Follow(ctx, deadCoordinator{}); err == nil {
		t.Fatal("a dead coordinator was followed")
	}
	io.Orphan()
	v := NewTable().Add(records.Volume{Name: "V"})
	err := v.UnlessVacant(ctx, &Attachment{IO: io}, func(ctx context.Context) error {
		v.fencingSince.Store(new(time.Now().Add(-longFencing)))
		_, err := io.OpenImage(ctx, "a")
		return err
	})
	if err == nil || !strings.Contains(err.Error(), "is fenced") || ctx.Err() != nil {
		t.Errorf("%v; the test's own limit: %v", err, ctx.Err())
	}
}
