package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/volumes"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// savedVolume is a node whose Volume1 is backed up, and which has an empty volume New.
type savedVolume struct {
	*testNode
	run     api.BackupRun
	restore api.RestoreVolume
}

func newSavedVolume(t *testing.T, before func(*testNode)) *savedVolume {
	b, _ := newBackupNode(t, "a.img", "b.img")
	ctx := t.Context()
	_, err := b.client.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	_, err = b.client.Map(ctx, iqn, api.Map{Image: "Volume1/a.img"})
	must(t, err)
	must(t, qemuIO(t, b.portal(), "", "write -P 7 0 64k"))
	before(b)
	s := &savedVolume{testNode: b, restore: api.RestoreVolume{Volume: "Volume1", From: t.TempDir(), As: "New"}}
	s.run, err = b.client.RunBackup(ctx, api.RunBackup{Volume: "Volume1", To: s.restore.From})
	must(t, err)
	_, err = b.client.AddVolume(ctx, api.AddVolume{Device: b.disk(), Name: "New", Format: "xfs"})
	must(t, err)
	return s
}

// wantRefusal checks that the restore fails, and leaves New with so many images.
func (s *savedVolume) wantRefusal(images int, code api.Code, words ...string) {
	s.t.Helper()
	_, err := s.client.RestoreVolume(s.t.Context(), s.restore)
	apitest.WantRefusal(s.t, err, code, words...)
	if all, err := s.client.Images(s.t.Context(), "New"); err != nil || len(all) != images {
		s.t.Fatalf("images: %+v, %v", all, err)
	}
}

// flip changes the last byte of a file at the destination, and returns what undoes that. A mark of damage stays.
func (s *savedVolume) flip(file string) (undo func()) {
	file = filepath.Join(s.restore.From, file)
	data, err := os.ReadFile(file)
	must(s.t, err)
	changed := slices.Clone(data)
	changed[len(data)-1]++
	must(s.t, os.WriteFile(file, changed, 0o600))
	return func() { must(s.t, os.WriteFile(file, data, 0o600)) }
}

func TestRestoreVolumeRefusesAndContinues(t *testing.T) {
	s, ctx := newSavedVolume(t, func(b *testNode) {
		must(t, b.client.SetCHAP(t.Context(), iqn, api.SetCHAP{User: "u", Secret: "twelve-letters"}))
		_, err := b.daemon.db.UpdateTarget(t.Context(), iqn, func(r *records.Target) error {
			r.Nodes = []string{"a", "b"}
			return nil
		})
		must(t, err)
	}), t.Context()
	s.wantRefusal(0, api.Exists, "the identity of a.img is taken")
	must(t, s.client.UnmapLUN(ctx, iqn, 0, true))
	s.createImages("later.img")
	_, err := s.client.Map(ctx, iqn, api.Map{Image: "Volume1/later.img", LUN: new(uint16(0)), Reuse: true})
	must(t, err)
	s.wantRefusal(0, api.Exists, "LUN 0", "taken by another image")
	must(t, s.client.DeleteTarget(ctx, iqn, true))
	s.wantRefusal(0, api.Refused, "LUN 0", "retired", "--reuse")
	s.restore.Reuse = true
	_, err = s.client.CreateImage(ctx, api.CreateImage{Image: "New/b.img", Size: 1 << 20})
	must(t, err)
	s.wantRefusal(1, api.Exists, "New/b.img already")
	must(t, s.client.DeleteImage(ctx, "New/b.img", true))

	second := s.run.Point.Images[1].File
	undo := s.flip(filepath.Join(filepath.Dir(second), "setup-"+s.run.Point.Name+".json"))
	s.wantRefusal(0, api.Failed, "the setup of point", "--images-only")
	undo()
	undo = s.flip(second)
	s.wantRefusal(1, api.Failed, "b.img", "repeat the command to restore the rest")
	s.wantRefusal(1, api.Failed, "known to be damaged", "--skip-damaged")
	skipping := s.restore
	skipping.SkipDamaged, skipping.DryRun = true, true
	if plan, err := s.client.RestoreVolume(ctx, skipping); err != nil || len(plan.Images) != 1 || len(plan.LeftOut) != 1 {
		t.Errorf("%+v, %v", plan, err)
	}
	undo()
	if plan, err := s.client.RestoreVolume(ctx, skipping); err != nil || len(plan.Images) != 2 {
		t.Errorf("%+v, %v", plan, err)
	}
	if _, err := os.Stat(filepath.Join(s.restore.From, second+".damaged")); err != nil {
		t.Error("a dry run has deleted the mark:", err)
	}
	done, err := s.client.RestoreVolume(ctx, s.restore)
	if err != nil || !done.Images[0].Kept || done.Images[1].Kept || !done.Targets[0].Closed {
		t.Fatalf("%+v, %v", done, err)
	}
	if r, err := s.daemon.db.Target(ctx, iqn); err != nil || !slices.Equal(r.Nodes, []string{"a", "b"}) {
		t.Errorf("the restored target has the nodes %v: %v", r.Nodes, err)
	}
	s.wantRefusal(2, api.Exists, "New/a.img already")

	for _, user := range []string{"", "u%twelve-letters@"} {
		if qemuIO(t, s.portal(), user, "read 0 4k") == nil {
			t.Errorf("%q logs in to a target without its secret", user)
		}
	}
	s.awaitProblem("target-closed", true)
	must(t, s.client.SetCHAP(ctx, iqn, api.SetCHAP{User: "u", Secret: "twelve-letters"}))
	must(t, qemuIO(t, s.portal(), "u%twelve-letters@", "read -P 7 0 64k"))
}

func TestRestoreVolumeBringsRetiredNumbers(t *testing.T) {
	s, ctx := newSavedVolume(t, func(b *testNode) {
		must(t, errorOf(b.client.Map(t.Context(), iqn, api.Map{Image: "Volume1/b.img"})))
		must(t, b.client.Unmap(t.Context(), iqn, 1))
	}), t.Context()
	must(t, s.client.DeleteTarget(ctx, iqn, true))
	must(t, errorOf(s.daemon.db.KV.Etcd.Delete(ctx, store.DeletedTargetKeys+iqn))) // as in another cluster
	must(t, errorOf(s.client.RestoreVolume(ctx, s.restore)))
	s.createImages("later.img")
	for _, want := range []api.LUN{{Image: "Volume1/later.img", Number: 2}, {Image: "New/b.img", Number: 1}} {
		if l, err := s.client.Map(ctx, iqn, api.Map{Image: want.Image}); err != nil || l.Number != want.Number {
			t.Errorf("%s is LUN %d, not %d: %v", want.Image, l.Number, want.Number, err)
		}
	}
}

func TestRestoreVolumeKeepsAllowAll(t *testing.T) {
	s, ctx := newSavedVolume(t, func(*testNode) {}), t.Context()
	must(t, s.client.DeleteTarget(ctx, iqn, true))
	must(t, errorOf(s.client.RestoreVolume(ctx, s.restore)))
	if r, err := s.daemon.db.Target(ctx, iqn); err != nil || r.Restricted || !r.AllowAll {
		t.Errorf("%+v, %v", r, err)
	}
}

func TestRestoreVolumeOfPartialPoint(t *testing.T) {
	var unmapped api.LUN
	s, ctx := newSavedVolume(t, func(b *testNode) {
		var err error
		unmapped, err = b.client.Map(t.Context(), iqn, api.Map{Image: "Volume1/b.img"})
		must(t, err)
		must(t, b.client.UnmapLUN(t.Context(), iqn, unmapped.Number, true))
		_, err = b.client.CreateImage(t.Context(), api.CreateImage{Image: "Volume1/thin.img", Size: 1 << 40})
		must(t, err)
		_, err = b.client.CreateImage(t.Context(),
			api.CreateImage{Image: "Volume1/thick.img", Size: 16 << 20, Thick: true})
		must(t, err)
	}), t.Context()
	s.createImages("unsaved.img", "scratch.img")
	for _, name := range []string{"Volume1/scratch.img", "Volume1/thin.img"} {
		_, err := s.client.ChangeImage(ctx, name, api.ChangeImage{BackupExempt: new(true)})
		must(t, err)
	}
	_, err := s.client.ChangeImage(ctx, "Volume1/b.img", api.ChangeImage{Name: "Volume1/c.img"})
	must(t, err)
	part, err := s.client.RunBackup(ctx,
		api.RunBackup{Volume: "Volume1", To: s.restore.From, Images: []string{"Volume1/a.img"}})
	must(t, err)
	must(t, s.client.DeleteTarget(ctx, iqn, true))

	s.restore.DryRun = true
	plan, err := s.client.RestoreVolume(ctx, s.restore)
	must(t, err)
	s.restore.DryRun = false
	s.fill("New", plan.Free-8<<20)
	s.wantRefusal(1, api.Full, "need 16")
	must(t, s.client.DeleteImage(ctx, "New/filler", true))

	eventually.True(t, "the filler's space is free", func() bool {
		plan, err = s.client.RestoreVolume(ctx, s.restore)
		return api.CodeOf(err) != api.Full
	})
	if err != nil || plan.Point != part.Point.Name || len(plan.Images) != 4 || plan.Images[1].Point != s.run.Point.Name ||
		!slices.Equal(plan.LeftOut, []string{"New/unsaved.img"}) {
		t.Fatalf("%+v, %v", plan, err)
	}
	if l, err := s.client.Map(ctx, iqn, api.Map{Image: "New/c.img"}); err != nil || l.NAA != unmapped.NAA {
		t.Errorf("%+v, %v; want %+v", l, err, unmapped)
	}
	eventually.True(t, "the exemption is back", func() bool {
		im, err := s.client.Image(ctx, "New/thin.img")
		return err == nil && im.BackupExempt
	})
	for name, want := range map[string]int64{"New/thick.img": 16 << 20, "New/thin.img": 0} {
		if im, err := s.client.Image(ctx, name); err != nil || im.Allocated>>20 != want>>20 {
			t.Errorf("%+v, %v", im, err)
		}
	}
}

// fill takes so many bytes of a volume.
func (b *testNode) fill(volume string, bytes int64) {
	b.t.Helper()
	must(b.t, b.daemon.parts.volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		return att.IO.Create(b.t.Context(), "filler", protocol.CreateOptions{Size: bytes &^ 4095, Thick: true})
	}))
}

func TestRestoredHooksAndSchedulesWait(t *testing.T) {
	ran := filepath.Join(t.TempDir(), "ran")
	s, ctx := newSavedVolume(t, func(b *testNode) {
		_, err := b.client.SetHook(t.Context(), api.Hook{Image: "Volume1/b.img", Before: "touch " + ran})
		must(t, err)
		_, err = b.client.CreateSchedule(t.Context(),
			api.ScheduleSpec{Name: "trim", Task: api.TaskTrim, Sources: []string{"Volume1"}, When: "daily"})
		must(t, err)
		_, err = b.client.ChangeSchedule(t.Context(), "trim", api.ChangeSchedule{Paused: new(true)})
		must(t, err)
	}), t.Context()
	must(t, os.Remove(ran))
	must(t, s.client.DeleteTarget(ctx, iqn, true))
	done, err := s.client.RestoreVolume(ctx, s.restore)
	must(t, err)
	wantInEffect := func(want bool) {
		t.Helper()
		_, err := s.client.CreateSnapshot(ctx, api.CreateSnapshot{Images: []string{"New/b.img"}, Name: fmt.Sprint(want)})
		must(t, err)
		_, notRun := os.Stat(ran)
		schedule, unknown := s.client.Schedule(ctx, "trim-2")
		if (notRun == nil) != want || (unknown == nil) != want || want && schedule.State != api.SchedulePaused {
			t.Fatalf("hook: %v; schedule: %+v, %v", notRun, schedule, unknown)
		}
		s.awaitProblem("setup-waiting", !want)
	}
	apitest.WantRefusal(t, s.client.ApproveSetup(ctx, "New", api.ApproveSetup{Digest: "other"}), api.Refused, "shown")
	wantInEffect(false)
	must(t, s.client.ApproveSetup(ctx, "New", api.ApproveSetup{Digest: done.Waiting.Digest}))
	wantInEffect(true)
}

func TestApprovalOptions(t *testing.T) {
	b, _ := newBackupNode(t, "a.img", "b.img")
	ctx := t.Context()
	v, err := b.daemon.parts.volumes.ByName("Volume1")
	must(t, err)
	scheduleOf := func(name, task, to string, paths ...string) records.Schedule {
		return records.Schedule{Name: name, Task: task, To: to, Paths: paths,
			When: "0 0 29 2 *", Zone: "UTC", Keep: "2"}
	}
	wait := func(hooked string, schedules ...records.Schedule) {
		must(t, b.daemon.db.WaitingStore().Update(ctx, v.ID, func(w *records.WaitingSetup) error {
			w.Hooks, w.Schedules = map[string]records.Hook{hooked: {Node: "gone", Before: "true"}}, schedules
			return nil
		}))
	}
	approve := func(r api.ApproveSetup, inEffect string, refusal ...string) {
		t.Helper()
		w, err := b.client.WaitingSetup(ctx, "Volume1")
		must(t, err)
		r.Digest = w.Digest
		if err = b.client.ApproveSetup(ctx, "Volume1", r); refusal != nil {
			apitest.WantRefusal(t, err, api.Refused, refusal...)
		} else if w, readErr := b.client.WaitingSetup(ctx, "Volume1"); err != nil || readErr != nil || w.Digest != "" {
			t.Fatalf("%v; waiting: %+v, %v", err, w, readErr)
		}
		all, err := b.daemon.db.ScheduleStore().List(ctx)
		var names []string
		for i := range all {
			names = append(names, all[i].Name)
		}
		if slices.Sort(names); err != nil || strings.Join(names, " ") != inEffect {
			t.Fatalf("schedules: %v, %v; want %s", names, err, inEffect)
		}
	}
	wait("a.img", scheduleOf("all", api.TaskSnapshot, ""), scheduleOf("b", api.TaskSnapshot, "", "b.img"),
		scheduleOf("far", api.TaskBackup, filepath.Join(t.TempDir(), "missing")))
	approve(api.ApproveSetup{}, "b", "the hook of Volume1/a.img", "schedule all: it would run without a hook")
	status, err := b.client.Status(ctx)
	must(t, err)
	approve(api.ApproveSetup{Node: status.Node}, "all b", "schedule far")
	if h, err := b.daemon.parts.hooks.Hook(ctx, "Volume1", "a.img"); err != nil || h.Node != status.Node {
		t.Errorf("%+v, %v", h, err)
	}
	approve(api.ApproveSetup{Force: true}, "all b far")

	replaced := scheduleOf("replaced", api.TaskSnapshot, "", "a.img") // b.img was renamed to a.img, and created again
	replaced.FormerPaths = []string{"b.img"}
	wait("b.img", replaced)
	approve(api.ApproveSetup{}, "all b far", "schedule replaced: it would run without a hook")
	approve(api.ApproveSetup{Force: true}, "all b far replaced", "the hook of Volume1/b.img")
	run, err := b.client.RunSchedule(ctx, "replaced")
	must(t, err)
	snapshots, err := b.client.Snapshots(ctx, "Volume1")
	if err != nil || len(snapshots) != 2 {
		t.Errorf("%s; want a snapshot of both images: %+v, %v", run.Text, snapshots, err)
	}
	must(t, b.client.DeleteSchedule(ctx, "replaced"))

	wait("b.img", scheduleOf("unwanted", api.TaskSnapshot, ""))
	approve(api.ApproveSetup{Node: status.Node, Discard: true}, "all b far")
	if h, err := b.daemon.parts.hooks.Hook(ctx, "Volume1", "b.img"); api.CodeOf(err) != api.NotFound {
		t.Errorf("%+v, %v", h, err)
	}
}

// b.img is deleted and made anew, a.img is reverted, and the newest point has only c.img.
func TestRestoreVolumeTellsDisksOfOneName(t *testing.T) {
	mapImage := func(b *testNode) {
		_, err := b.client.Map(t.Context(), iqn, api.Map{Image: "Volume1/b.img"})
		must(t, err)
	}
	s, ctx := newSavedVolume(t, mapImage), t.Context()
	_, err := s.client.CreateSnapshot(ctx, api.CreateSnapshot{Images: []string{"Volume1/a.img"}, Name: "s"})
	must(t, err)
	must(t, s.client.UnmapLUN(ctx, iqn, 0, true))
	_, err = s.client.Revert(ctx, "Volume1/a.img@s", true)
	must(t, err)
	_, err = s.client.Map(ctx, iqn, api.Map{Image: "Volume1/a.img"})
	must(t, err)
	must(t, s.client.UnmapLUN(ctx, iqn, 1, true))
	must(t, s.client.DeleteImage(ctx, "Volume1/b.img", true))
	s.createImages("b.img", "c.img")
	mapImage(s.testNode)
	part, err := s.client.RunBackup(ctx,
		api.RunBackup{Volume: "Volume1", To: s.restore.From, Images: []string{"Volume1/c.img"}})
	must(t, err)
	must(t, s.client.DeleteTarget(ctx, iqn, true))
	s.restore.DryRun = true
	plan, err := s.client.RestoreVolume(ctx, s.restore)
	if err != nil || len(plan.Images) != 2 || plan.Images[0].NAA == "" ||
		!slices.Equal(plan.LeftOut, []string{"New/b.img"}) {
		t.Fatalf("%+v, %v", plan, err)
	}

	// Without the newest setup, the one before it tells what the volume had.
	s.flip(filepath.Join(plan.Folder, "setup-"+part.Point.Name+".json"))
	s.wantRefusal(0, api.Failed, "the setup of point", "--skip-damaged")
	for _, imagesOnly := range []bool{false, true} {
		s.restore.SkipDamaged, s.restore.ImagesOnly = !imagesOnly, imagesOnly
		plan, err = s.client.RestoreVolume(ctx, s.restore)
		if err != nil || len(plan.Images) != 3 || (plan.Images[0].NAA == "") != imagesOnly ||
			!strings.Contains(fmt.Sprint(plan.Warnings), part.Point.Name+" cannot be read") {
			t.Errorf("%+v, %v", plan, err)
		}
	}
}

// The schedule has no option to encrypt: its folder's first run had.
func TestRestoredVolumeStaysEncrypted(t *testing.T) {
	b, _ := newBackupNode(t, "a.img")
	ctx, to, key := t.Context(), t.TempDir(), filepath.Join(t.TempDir(), "key")
	must(t, os.WriteFile(key, []byte("LUNAR_BACKUP_PASSWORD=a key of some length\n"), 0o600))
	_, err := b.client.CreateSchedule(ctx, api.ScheduleSpec{Name: "nightly", Task: api.TaskBackup,
		Sources: []string{"Volume1"}, When: "0 0 29 2 *", Keep: "2", To: to, EnvFile: key})
	must(t, err)
	_, err = b.client.RunBackup(ctx, api.RunBackup{Volume: "Volume1", To: to, EnvFile: key, Encrypt: true})
	must(t, err)
	_, err = b.client.AddVolume(ctx, api.AddVolume{Device: b.disk(), Name: "New", Format: "xfs"})
	must(t, err)
	plan, err := b.client.RestoreVolume(ctx,
		api.RestoreVolume{Volume: "Volume1", From: to, EnvFile: key, As: "New", DryRun: true})
	if err != nil || len(plan.Waiting.Schedules) != 1 || !plan.Waiting.Schedules[0].Encrypt {
		t.Errorf("%+v, %v", plan, err)
	}
}

// The targets, the hook and the schedule are still there, and only their images are gone.
func TestRestoreVolumeOntoReplacedDisk(t *testing.T) {
	b, ctx := newTestNode(t), t.Context()
	c, old, blank := b.start(), b.disk(), b.disk()
	b.exportImage(old)
	b.createImages("a.img")
	from := b.equip()
	must(t, qemuIO(t, b.portal(), "", "write -P 7 0 1M", "flush"))
	b.runNightly(from, 1, true)
	before, err := c.Targets(ctx)
	must(t, err)
	_, err = c.ReplaceVolume(ctx, "Volume1", api.ReplaceVolume{Device: blank, Force: true})
	must(t, err)
	done, err := c.RestoreVolume(ctx, api.RestoreVolume{Volume: "Volume1", From: from})
	if err != nil || !done.Targets[0].Exists || done.Waiting.Digest != "" ||
		!strings.Contains(fmt.Sprint(done.Warnings), "schedule resume nightly") {
		t.Fatalf("%+v, %v", done, err)
	}
	if after, err := c.Targets(ctx); err != nil || !slices.Equal(after[0].LUNs, before[0].LUNs) {
		t.Errorf("%+v, %v; want %+v", after, err, before)
	}
	must(t, qemuIO(t, b.portal(), "", "read -P 7 0 1M"))
}

func TestBackupWithoutItsSetupIsIncomplete(t *testing.T) {
	s, ctx := newSavedVolume(t, func(*testNode) {}), t.Context()
	v, err := s.daemon.parts.volumes.ByName("Volume1")
	must(t, err)
	_, err = s.daemon.db.UpdateVolume(ctx, v.ID, func(r *records.Volume) error { // no reader would accept this hook
		return r.ChangeImageSettings("other.img", func(s *records.ImageSettings) { s.Node = "n1" })
	})
	must(t, err)
	run, err := s.client.RunBackup(ctx, api.RunBackup{Volume: "Volume1", To: s.restore.From})
	if err != nil || len(run.Point.Images) != 2 || !slices.Equal(run.LeftOut, []string{"the setup of Volume1"}) {
		t.Fatalf("%+v, %v", run, err)
	}
	s.awaitProblem("backup-incomplete", true)

	must(t, s.client.DeleteTarget(ctx, iqn, true))
	s.restore.DryRun = true
	plan, err := s.client.RestoreVolume(ctx, s.restore)
	if err != nil || len(plan.Targets) != 1 ||
		!strings.Contains(plan.Warnings[0], "no usable setup: the setup of point "+s.run.Point.Name) {
		t.Fatalf("%+v, %v", plan, err)
	}
	s.restore.DryRun, s.restore.ImagesOnly = false, true
	if plan, err = s.client.RestoreVolume(ctx, s.restore); err != nil || len(plan.Images) != 2 || len(plan.Targets) > 0 {
		t.Fatalf("%+v, %v", plan, err)
	}
}
