package failover

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/node/volumes"
	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/uring"
	"lunar/datapath/uring/uringtest"
	"lunar/datapath/volume"
)

// An unmount that an array pause holds up gets its whole time afterwards.
func TestUnmountLimitStartsAgainAfterAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit, pausedFrom, pausedUntil = 15 * time.Second, 9 * time.Second, 100 * time.Second
		began := time.Now()
		ctx, cancel := withLimitUnless(t.Context(), limit, func() bool {
			return time.Since(began) >= pausedFrom && time.Since(began) <= pausedUntil
		})
		defer cancel()
		<-ctx.Done()
		if took := time.Since(began); took != pausedUntil+limit {
			t.Errorf("it ended after %v", took)
		}
	})
}

func TestMountOfAStoppedTermIsNotDrained(t *testing.T) {
	v := &volumes.Volume{}
	await := (&Manager{}).watchHooks(v).AwaitCoordinatorIO
	if err := await(t.Context()); err != nil {
		t.Errorf("without a mount: %v", err)
	}
	v.MountedBy.Store(1)
	if err := await(t.Context()); !errors.Is(err, errMountRemains) {
		t.Errorf("with a mount: %v", err)
	}
}

// The attachment has no Device here, so the explanation cannot read it.
func TestMountErrorIsExplainedByTheProbes(t *testing.T) {
	engine := uringtest.Open(t, uring.Options{})
	dev, err := device.Open(loopdev.Scratch(t, 1<<20, loopdev.Options{}).Path)
	if err != nil {
		t.Fatal(err)
	}
	defer dev.Close()
	io, err := volume.Open(t.Context(), volume.Options{
		Device: dev, Engine: engine, Verify: func([]byte) error { return unix.EIO },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer io.Close()
	pt := &Participant{v: &volumes.Volume{}}
	err = pt.explainMountError(&volumes.Attachment{IO: io}, unix.EIO)
	if !strings.Contains(err.Error(), "cannot read the disk") {
		t.Error(err)
	}
}
