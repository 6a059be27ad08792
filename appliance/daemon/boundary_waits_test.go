package daemon

import (
	"fmt"
	"regexp"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/volumes"
	"lunar/datapath/device/faultdisk"
	"lunar/internal/bars"
	"lunar/internal/eventually"
	"lunar/internal/limittest"
)

// runOnSlowDisk runs test on a node whose Volume1 has the fragmented image disk.img.
func runOnSlowDisk(t *testing.T, test func(*testNode, *faultyDisk)) {
	limittest.Long(t)
	if !inOwnProcess(t) {
		return
	}
	d, b := newFragmentedDisk(t), newTestNode(t)
	b.config.Storage.Devices = []string{d.Path}
	b.start()
	defer b.stop()
	defer d.Heal(t)
	must(t, errorOf(b.client.AddVolume(t.Context(), api.AddVolume{Device: d.Path, AllowUnfenced: true})))
	test(b, d)
}

func wantWait(t *testing.T, took, limit time.Duration) {
	t.Helper()
	if took < limit {
		t.Errorf("the wait ended after %v, before its limit of %v", took, limit)
	}
	bars.PromiseWithMargin(t, "the wait", took, limit+4*time.Second, 5*time.Second)
}

func TestLimitOfTheWaitForExtentMaps(t *testing.T) {
	runOnSlowDisk(t, func(b *testNode, d *faultyDisk) {
		d.Set(t, faultdisk.Faults{Hold: "BMA3"})
		must(t, b.withAttachment(func(att *volumes.Attachment) error {
			im, err := att.IO.OpenImage(t.Context(), "disk.img")
			if err != nil {
				return err
			}
			eventually.True(t, "a held read", func() bool { return d.Outcome(t).Matched > 0 })
			return im.Close(t.Context())
		}))
		began := time.Now()
		limittest.Refused(t, b.client.EjectVolume(t.Context(), "Volume1"), "extent map of disk.img")
		wantWait(t, time.Since(began), 10*time.Second)
	})
}

func TestLimitOfTheEstimateOfACheck(t *testing.T) {
	runOnSlowDisk(t, func(b *testNode, d *faultyDisk) {
		b.createImages(limittest.Names("", 32*64, 4)...) // the estimate reads 64 inodes at a time
		d.Set(t, faultdisk.Faults{ReadLatency: 700 * time.Millisecond})
		began := time.Now()
		var took time.Duration
		out, err := b.client.RepairVolume(t.Context(), "Volume1", api.Repair{CheckOnly: true}, func(s api.RepairStep) {
			if s.Phase == failover.PhaseEstimate {
				took = time.Since(began)
				d.Set(t, faultdisk.Faults{})
			}
		})
		if err != nil || !out.Checked || out.Estimate != nil {
			t.Errorf("%+v, %v", out, err)
		}
		wantWait(t, took, 20*time.Second)
	})
}

// The disk becomes slow after the estimate, so only the limit ends the check.
func TestLimitOfASlowCheck(t *testing.T) {
	runOnSlowDisk(t, func(b *testNode, d *faultyDisk) {
		d.Set(t, faultdisk.Faults{Hold: "BMA3"}) // the check cannot end before the disk is slow
		var heal *time.Timer
		began := time.Now()
		var beforeCheck time.Duration
		_, err := b.client.RepairVolume(t.Context(), "Volume1", api.Repair{}, func(s api.RepairStep) {
			if s.Phase == failover.PhaseCheck && heal == nil {
				beforeCheck = time.Since(began)
				d.Set(t, faultdisk.Faults{ReadLatency: 3 * time.Second})
				heal = time.AfterFunc(43*time.Second, func() { d.Set(t, faultdisk.Faults{}) }) // for the next mount
			}
		})
		if heal != nil {
			heal.Stop()
		}
		found := regexp.MustCompile(`timed out after (\w+): I/O can be paused for at most 40s`).
			FindStringSubmatch(fmt.Sprint(err))
		if found == nil {
			t.Fatalf("the check was not given up: %v", err)
		}
		took, err := time.ParseDuration(found[1])
		must(t, err)
		if beforeCheck+took < 39*time.Second { // the message is rounded
			t.Errorf("the check was given up after only %v", took)
		}
		bars.PromiseWithMargin(t, "the check", took, 44*time.Second, 5*time.Second)
		b.createImages("after.img")
	})
}
