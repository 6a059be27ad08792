package daemon

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/datapath/protocol"
)

func TestBackupOfMoreImagesThanASnapshotHas(t *testing.T) {
	b, _ := newBackupNode(t)
	ctx, count := t.Context(), protocol.MaxSnapshotImages+1
	for i := range count {
		b.createImages(fmt.Sprintf("%03d.img", i))
	}
	order := api.RunBackup{Volume: "Volume1", To: t.TempDir()}
	for _, full := range []bool{true, false} {
		run, err := b.client.RunBackup(ctx, order)
		if err != nil || len(run.Point.Images) != count || len(run.Warnings) > 0 {
			t.Fatalf("%d images, %q, %v", len(run.Point.Images), run.Warnings, err)
		}
		if last := run.Point.Images[count-1]; last.Full != full {
			t.Errorf("want full %v: %+v", full, last)
		}
		if kept, err := b.client.Snapshots(ctx, "Volume1"); err != nil || len(kept) != count {
			t.Errorf("the snapshots have %d images, %v", len(kept), err)
		}
	}
}

func TestBackupSavesImagesBesideAFailedHook(t *testing.T) {
	b, _ := newBackupNode(t, "db.img", "web.img")
	_, err := b.client.SetHook(t.Context(), api.Hook{Image: "Volume1/db.img", Before: "echo it is busy; false"})
	must(t, err)
	order := api.RunBackup{Volume: "Volume1", To: t.TempDir()}
	run, err := b.client.RunBackup(t.Context(), order)
	if err != nil || len(run.Point.Images) != 1 || !slices.Equal(run.LeftOut, []string{"Volume1/db.img"}) ||
		!strings.Contains(strings.Join(run.Warnings, ""), "exit status 1") {
		t.Fatalf("%+v, %v", run, err)
	}
	b.awaitProblem("backup-incomplete", true)
	order.Images = []string{"Volume1/db.img"}
	if _, err = b.client.RunBackup(t.Context(), order); err == nil || !strings.Contains(err.Error(), "exit status 1") {
		t.Fatal(err)
	}
}

func TestBackupGetsPastDamagedFolder(t *testing.T) {
	b, device := newBackupNode(t, "vms/db.img", "web.img")
	ctx, order := t.Context(), api.RunBackup{Volume: "Volume1", To: t.TempDir(), Keep: "1"}
	_, err := b.client.RunBackup(ctx, order)
	must(t, err)
	r := nightlyBackup("s", "")
	r.Task, r.Keep = api.TaskSnapshot, "2"
	_, err = b.client.CreateSchedule(ctx, r)
	must(t, err)
	for range 2 {
		_, err = b.runAsScheduled("s")
		must(t, err)
	}
	b.damageInode(device, "vms")
	for range 2 {
		run, err := b.client.RunBackup(ctx, order)
		if err != nil || len(run.Point.Images) != 1 || !slices.Equal(run.LeftOut, []string{"Volume1/vms"}) ||
			!slices.Equal(run.Spared, []string{"Volume1/vms/db.img"}) {
			t.Fatalf("%+v, %v", run, err)
		}
		_, err = b.runAsScheduled("s")
		apitest.WantRefusal(t, err, api.Failed, "left out vms, which cannot be read")
	}
	all, err := b.client.Snapshots(ctx, "Volume1")
	foreign := func(s api.Snapshot) bool { return s.Path != "vms/db.img" || protocol.BackupSnapshots.Owns(s.Name) }
	if all = slices.DeleteFunc(all, foreign); err != nil || len(all) != 2 {
		t.Errorf("the schedule's copies: %+v, %v", all, err)
	}
}
