package coordinator_test

import (
	"errors"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/device"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/filesystem"
	"lunar/internal/eventually"
)

// A handover ends a scrub, which then has no result. The suite `repair` provides a kernel for this test.
func TestScrubEndsWithTerm(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	handedOver := make(chan error, 1)
	_, err := v.Parts().Maintenance.Scrub(ctx, func(step string) {
		if step != "files" {
			return
		}
		go func() { handedOver <- v.Handover(ctx) }()
		eventually.True(t, "the term ends", func() bool {
			_, err := v.Parts().Maintenance.EstimateCheck(ctx)
			return errors.Is(err, coordinator.ErrStaleEpoch)
		})
	})
	if errors.Is(err, filesystem.ErrUnsupported) {
		t.Skip("this kernel lacks CONFIG_XFS_ONLINE_SCRUB")
	}
	if !errors.Is(err, coordinator.ErrStaleEpoch) {
		t.Errorf("the scrub: %v", err)
	}
	if err := <-handedOver; err != nil {
		t.Errorf("the handover: %v", err)
	}
}

// A planned handover stops a check, and waits for its current step while the volume still works.
func TestHandoverAwaitsCheck(t *testing.T) {
	disk := faultdisk.New(t)
	dev, err := device.Open(disk.Path)
	mustSucceed(t, err)
	t.Cleanup(func() { mustSucceed(t, dev.Close()) })
	mustSucceed(t, filesystem.Format(ctx, dev, filesystem.FormatOptions{FS: filesystem.XFS}))
	v := mountWith(t, dev, coordinator.Options{Epoch: 1})
	disk.Set(t, faultdisk.Faults{Hold: "XFSB"})
	defer disk.Heal(t)
	checked := make(chan error, 1)
	go func() {
		_, err := v.Parts().Maintenance.EstimateCheck(ctx)
		checked <- err
	}()
	eventually.True(t, "the check waits for the disk", func() bool { return disk.Outcome(t).Matched > 0 })
	wait := v.Parts().ExtentMaps.StopMapReads(coordinator.StopLongReads)
	if wait == nil {
		t.Fatal("the handover would begin during the check")
	}
	if _, err := v.Parts().Maintenance.EstimateCheck(ctx); !errors.Is(err, coordinator.ErrCheckStopped) {
		t.Errorf("another check: %v", err)
	}
	_, err = v.File(ctx, "")
	mustSucceed(t, err)
	disk.Heal(t)
	mustSucceed(t, wait(ctx))
	if err := <-checked; !errors.Is(err, coordinator.ErrCheckStopped) {
		t.Errorf("the check: %v", err)
	}
	v.Parts().ExtentMaps.ResumeMapReads()
	_, err = v.Parts().Maintenance.EstimateCheck(ctx)
	mustSucceed(t, err)
}
