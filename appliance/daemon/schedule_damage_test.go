package daemon

import (
	"os"
	"os/exec"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/internal/eventually"
)

// damageInode makes an image of Volume1 unreadable.
func (b *testNode) damageInode(device, path string) {
	b.t.Helper()
	ctx := b.t.Context()
	must(b.t, b.client.OfflineVolume(ctx, "Volume1", false))
	damage := exec.CommandContext(ctx, "xfs_db", "-x", "-c", "path /"+path, "-c", "write -c core.nlinkv2 7", device)
	if out, err := damage.CombinedOutput(); err != nil {
		b.t.Fatalf("%v: %s", err, out)
	}
	_, err := b.client.OnlineVolume(ctx, "Volume1")
	must(b.t, err)
	eventually.True(b.t, "the volume is back", func() bool {
		_, err := b.client.Images(ctx, "Volume1")
		return err == nil
	})
}

func TestScheduleSparesSnapshotsOfUnreadableImage(t *testing.T) {
	b, device := newBackupNode(t, "db.img", "web.img")
	r := nightlyBackup("s", "")
	r.Task, r.Keep = api.TaskSnapshot, "2"
	_, err := b.client.CreateSchedule(t.Context(), r)
	must(t, err)
	for run := range 4 {
		if run == 2 {
			b.damageInode(device, "db.img")
		}
		_, _ = b.runAsScheduled("s") // the copies show what it did
	}
	scheduleNode{testNode: b}.wantCopies("db.img@1 db.img@2 web.img@3 web.img@4")
}

// A snapshot whose chain cannot be read must not displace the last readable snapshot of a deleted image.
func TestScheduleSparesSnapshotBeforeUnreadableChain(t *testing.T) {
	b, device := newBackupNode(t, "db.img", "web.img")
	ctx := t.Context()
	r := nightlyBackup("s", "")
	r.Task = api.TaskSnapshot
	r.Keep = "2"
	_, err := b.client.CreateSchedule(ctx, r)
	must(t, err)
	run := func(format api.SnapshotFormat) {
		_, err := b.client.SetSnapshotFormat(ctx, "Volume1", api.SetSnapshotFormat{Format: format})
		must(t, err)
		_, err = b.runAsScheduled("s")
		must(t, err)
	}
	run(api.FormatReflink)
	run(api.FormatCopyBeforeWrite)
	b.deleteImageAndDamageChain(device, "db.img")
	if _, unknown := b.daemon.parts.snapshots.Problems(ctx); len(unknown) != 2 { // damaged and unverified
		t.Errorf("the snapshots count as sound; unknown problems: %q", unknown)
	}
	run(api.FormatReflink)
	run(api.FormatReflink)
	scheduleNode{testNode: b}.wantCopies("db.img@1 db.img@2 web.img@3 web.img@4")
}

func TestScheduleFailsForUnreadableImage(t *testing.T) {
	b, device := newBackupNode(t, "db.img", "web.img")
	b.damageInode(device, "db.img")
	for _, c := range []struct{ name, task, source, to, text string }{
		{"a", api.TaskSnapshot, "Volume1", "", "took"},
		{"b", api.TaskBackup, "Volume1", t.TempDir(), "wrote"},
		{"c", api.TaskSnapshot, "Volume1/db.img", "", ""},
		{"d", api.TaskBackup, "Volume1/db.img", t.TempDir(), ""},
	} {
		r := nightlyBackup(c.name, c.to)
		r.Task, r.Sources = c.task, []string{c.source}
		_, err := b.client.CreateSchedule(t.Context(), r)
		must(t, err)
		_, err = b.client.RunSchedule(t.Context(), c.name)
		apitest.WantRefusal(t, err, api.Failed, "left out db.img, which cannot be read", c.text)
		if s, err := b.client.Schedule(t.Context(), c.name); err != nil || s.Current != nil || !s.LastOK.IsZero() {
			t.Errorf("%s is retried, or counts as a success: %+v, %v", c.name, s, err)
		}
	}
}

func TestScheduleListsPointsByVolumeID(t *testing.T) {
	b, _ := newBackupNode(t, "a.img")
	ctx, to := t.Context(), t.TempDir()
	_, err := b.client.CreateSchedule(ctx, nightlyBackup("n", to))
	must(t, err)
	_, err = b.client.RunSchedule(ctx, "n")
	must(t, err)
	s, err := b.daemon.db.ScheduleStore().Get(ctx, "n")
	must(t, err)
	// The folder has an earlier name of the volume, and a stranger of its present name has no catalog.
	must(t, os.Rename(to+"/Volume1-"+s.VolumeID, to+"/Old-"+s.VolumeID))
	stranger := to + "/Volume1-0123456789abcdef"
	must(t, os.Mkdir(stranger, 0o700))
	must(t, os.WriteFile(stranger+"/a@20260101-000000-abcd.01234567.qcow2", nil, 0o600))
	if points, err := b.daemon.parts.backups.VolumePoints(ctx, to, "", s.VolumeID); err != nil || len(points) != 1 {
		t.Fatalf("%+v, %v", points, err)
	}
}
