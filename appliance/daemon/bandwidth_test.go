package daemon

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/datapath/device/loopdev"
	"lunar/internal/eventually"
	"lunar/internal/pace"
)

// expectPaced fails unless work takes at least as long as bytes need at its bandwidth. A busy machine only
// makes it longer.
func expectPaced(t *testing.T, what string, bytes, bandwidth int64, work func(bandwidth int64) error) {
	t.Helper()
	apitest.WantRefusal(t, work(api.MinLimitBandwidth-1), api.Invalid, "1MiB/s")
	began := time.Now()
	must(t, work(bandwidth))
	took, least := time.Since(began), time.Duration(bytes)*time.Second/time.Duration(bandwidth)-pace.Slack
	if t.Logf("%s took %v", what, took); took < least {
		t.Errorf("%s took %v, and needs %v", what, took, least)
	}
}

func TestBackupsKeepToTheirBandwidth(t *testing.T) {
	const size, bandwidth = 1 << 20, api.MinLimitBandwidth
	b, _ := newBackupNode(t, "a.img")
	ctx, to := t.Context(), t.TempDir()
	errorOf := func(_ any, err error) error { return err }
	must(t, errorOf(b.client.CreateTargetFor(ctx, iqn, api.AllInitiators)))
	must(t, errorOf(b.client.Map(ctx, iqn, api.Map{Image: "Volume1/a.img"})))
	must(t, qemuIO(t, b.portal(), "", "write -P 7 0 1M"))
	must(t, b.client.DeleteTarget(ctx, iqn, true))
	must(t, errorOf(b.client.AddVolume(ctx, api.AddVolume{Device: b.disk(), Name: "New", Format: "xfs"})))

	expectPaced(t, "a run", size, bandwidth, func(n int64) error {
		return errorOf(b.client.RunBackup(ctx, api.RunBackup{Volume: "Volume1", To: to, Bandwidth: n}))
	})
	expectPaced(t, "a backup by NBD", size, bandwidth, func(n int64) error {
		return b.readByNBD(api.BeginBackup{Bandwidth: n}, "nbdcopy", "null:")
	})
	expectPaced(t, "a verification", size, bandwidth, func(n int64) error {
		return errorOf(b.client.VerifyBackup(ctx, api.VerifyBackup{From: to, ReadPercent: 100, Bandwidth: n}))
	})
	restore := func(n int64) api.RestoreBackup {
		return api.RestoreBackup{Image: "Volume1/a.img", From: to, Bandwidth: n}
	}
	expectPaced(t, "a restore", size, bandwidth, func(n int64) error {
		return errorOf(b.client.RestoreBackup(ctx, restore(n)))
	})
	expectPaced(t, "a restore in place", size, bandwidth, func(n int64) error {
		return errorOf(b.client.RestoreInPlace(ctx, api.RestoreInPlace{RestoreBackup: restore(n)}))
	})
	expectPaced(t, "a volume's restore", size, bandwidth, func(n int64) error {
		r := api.RestoreVolume{Volume: "Volume1", From: to, As: "New", Bandwidth: n}
		return errorOf(b.client.RestoreVolume(ctx, r))
	})

	for _, s := range []api.ScheduleSpec{{Task: api.TaskBackup, Keep: "1"}, {Task: api.TaskVerify, ReadPercent: 100}} {
		s.Name, s.Sources, s.When, s.Zone = s.Task, []string{"New"}, "0 0 29 2 *", "UTC"
		s.To, s.Bandwidth = to, 1<<30
		must(t, errorOf(b.client.CreateSchedule(ctx, s)))
		expectPaced(t, "a scheduled "+s.Task, size, bandwidth, func(n int64) error {
			if _, err := b.client.ChangeSchedule(ctx, s.Name, api.ChangeSchedule{Bandwidth: &n}); err != nil {
				return err
			}
			return errorOf(b.client.RunSchedule(ctx, s.Name))
		})
	}
	check := api.ScheduleSpec{Name: "c", Task: api.TaskCheck, Sources: []string{"New"}, When: "daily", Zone: "UTC"}
	check.Bandwidth = bandwidth
	apitest.WantRefusal(t, errorOf(b.client.CreateSchedule(ctx, check)), api.Invalid, "only backup, verify and trim")
}

// readByNBD backs up Volume1's only image with a tool, whose first argument is the URI.
func (b *testNode) readByNBD(r api.BeginBackup, tool string, args ...string) error {
	r.Volume = "Volume1"
	began, err := b.client.BeginBackup(b.t.Context(), r)
	if err != nil {
		return err
	}
	if began.Bandwidth != r.Bandwidth {
		b.t.Errorf("the backup is %+v", began)
	}
	_, err = runTool(b.t, append([]string{tool, began.Images[0].URI}, args...)...)
	return errors.Join(err, b.client.EndBackup(b.t.Context(), began.ID))
}

// To tell what has changed, a backup reads the blocks that are new.
func TestListOfChangesKeepsToTheBandwidth(t *testing.T) {
	b := newMovingNode(t)
	must(t, b.readByNBD(api.BeginBackup{Snapshot: "base"}, "nbdinfo"))
	must(t, qemuIO(t, b.portal(), "", "write -P 7 40M 1M"))
	expectPaced(t, "the list", 1<<20, api.MinLimitBandwidth, func(n int64) error {
		return b.readByNBD(api.BeginBackup{Since: "base", Bandwidth: n}, "nbdinfo", "--map=qemu:dirty-bitmap:base")
	})
}

func TestTrimKeepsToItsBandwidth(t *testing.T) {
	const paid = 1 << 30 // at least so much lies before the last piece
	device := loopdev.Scratch(t, 2<<30, loopdev.Options{}).Path
	b := newTestNode(t)
	b.start()
	_, err := b.client.AddVolume(t.Context(), api.AddVolume{Device: device, Format: "xfs"})
	must(t, err)
	repair := func(ctx context.Context, r api.Repair, step func(api.RepairStep)) error {
		_, err := b.client.RepairVolume(ctx, "Volume1", r, step)
		return err
	}
	ignore := func(api.RepairStep) {}
	apitest.WantRefusal(t, repair(t.Context(), api.Repair{Bandwidth: 1 << 20}, ignore), api.Invalid, "a check")
	expectPaced(t, "a trim", paid, paid, func(n int64) error {
		return repair(t.Context(), api.Repair{NoCheck: true, Trim: true, Bandwidth: n}, ignore)
	})

	// A wait of many minutes ends with its caller, and leaves the volume free.
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if repair(ctx, api.Repair{NoCheck: true, Trim: true, Bandwidth: api.MinLimitBandwidth}, ignore) == nil {
		t.Error("the slow trim has ended by itself")
	}
	eventually.NoError(t, "the volume is free", func() error {
		return repair(t.Context(), api.Repair{NoCheck: true, Trim: true}, ignore)
	})
}

func TestSlowTrimLetsTheVolumeGrowAndMove(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	ctx, one, n := t.Context(), c.all[0].client, c.all[0].daemon.parts
	c.exportImage(t)
	_, err := one.MoveVolume(ctx, "Volume1", "n1")
	must(t, err)
	grow := func(before, after int64) {
		must(t, os.Truncate(c.file, after))
		must(t, c.loops[0].Grow())
		must(t, c.loops[1].Grow())
		c.all[0].expectGrowth(before, after)
	}
	grow(1<<30, 2<<30) // a trim does not sleep after its last piece
	ended := make(chan error, 1)
	go func() {
		slow := api.Repair{NoCheck: true, Trim: true, Bandwidth: api.MinLimitBandwidth}
		_, err := one.RepairVolume(ctx, "Volume1", slow, func(api.RepairStep) {})
		ended <- err
	}()
	eventually.True(t, "the trim holds the volume", func() bool {
		return n.holds.CheckNone(ctx, n.volumes.All()[0]) != nil
	})
	grow(2<<30, 3<<30)
	_, err = one.MoveVolume(ctx, "Volume1", "n2")
	must(t, err)
	eventually.True(t, "the trim ends with the term", func() bool { return len(ended) > 0 })
	apitest.WantRefusal(t, <-ended, api.Unavailable, "", "")
}
