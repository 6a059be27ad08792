package daemon

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/service/schedule"
	"lunar/internal/eventually"
)

func rotFile(t *testing.T, file string) {
	data, err := os.ReadFile(file)
	must(t, err)
	data[len(data)-1]++
	must(t, os.WriteFile(file, data, 0o600))
}

// wantProblem checks that the status has that problem, or none of its kind.
func (b *testNode) wantProblem(kind, text string) {
	b.t.Helper()
	status, err := b.client.Status(b.t.Context())
	must(b.t, err)
	isIt := func(p api.Problem) bool { return p.Kind == kind && strings.Contains(p.Text, text) }
	if slices.ContainsFunc(status.Problems, isIt) != (text != "") {
		b.t.Fatalf("want %s %q: %+v", kind, text, status.Problems)
	}
}

func TestVerifyAtDestinationThatTakesNoMark(t *testing.T) {
	b, _ := newBackupNode(t, "db.img", "web.img")
	ctx, order := t.Context(), api.RunBackup{Volume: "Volume1", To: t.TempDir()}
	check := api.VerifyBackup{From: order.To, ReadPercent: 1}
	_, err := b.client.VerifyBackup(ctx, check)
	apitest.WantRefusal(t, err, api.NotFound, "no restore point")
	run, err := b.client.RunBackup(ctx, order)
	must(t, err)
	file := filepath.Join(order.To, run.Point.Images[0].File)
	rotFile(t, file)

	mount := func(args ...string) {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	mount("mount", "--bind", "-o", "ro", order.To, order.To)
	t.Cleanup(func() { _ = exec.Command("umount", order.To).Run() })
	if _, err = b.client.VerifyBackup(ctx, check); err == nil { // each share has one of the two files
		_, err = b.client.VerifyBackup(ctx, check)
	}
	apitest.WantRefusal(t, err, api.Failed, "Volume1/db.img cannot be restored from point "+run.Point.Name)
	b.wantProblem("backup-damaged", "newest backup of db.img")
	points, err := b.client.BackupPoints(ctx, order.To, "", "")
	if err != nil || !points[0].Images[0].Damaged || points[0].Images[1].Damaged {
		t.Errorf("%+v, %v", points, err)
	}
	mount("umount", "-l", order.To)

	// The alert that stands for the mark ends when the file is intact again.
	rotten, err := os.ReadFile(file)
	must(t, err)
	rotten[len(rotten)-1]--
	must(t, os.WriteFile(file, rotten, 0o600))
	_, err = b.client.VerifyBackup(ctx, check)
	must(t, err)
	b.wantProblem("backup-damaged", "")
	rotFile(t, file)
	mount("mount", "--bind", "-o", "ro", order.To, order.To)
	_, err = b.client.VerifyBackup(ctx, api.VerifyBackup{From: order.To, ReadPercent: 100})
	apitest.WantRefusal(t, err, api.Failed, "Volume1/db.img cannot be restored")
	mount("umount", "-l", order.To)

	if run, err = b.client.RunBackup(ctx, order); err != nil || !run.Point.Images[0].Full || run.Point.Images[1].Full {
		t.Errorf("%+v, %v", run, err)
	}
	b.wantProblem("backup-damaged", "")

	// The same points under another ID are those of another volume.
	must(t, os.Rename(filepath.Dir(file), order.To+"/Volume1-0123456789abcdef"))
	check.Report = true
	v, err := b.client.VerifyBackup(ctx, check)
	if err != nil || len(v.Faults) != 2 || !strings.Contains(v.Faults[1].Reason, "has no restore point there") {
		t.Errorf("%+v, %v", v, err)
	}
}

func TestScheduledVerifyAndAgesOfBackups(t *testing.T) {
	b := scheduleNode{newTestNode(t), t.TempDir()}
	t.Setenv(schedule.ClockVariable, b.dir+"/clock") // the real time, as that of points, until it is set
	b.start()
	_, err := b.client.AddVolume(t.Context(), api.AddVolume{Device: b.disk(), Format: "xfs"})
	must(t, err)
	b.createImages("vm/db.img", "swap.img", "idle.img")
	ctx, to := t.Context(), t.TempDir()
	_, err = b.client.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	_, err = b.client.Map(ctx, iqn, api.Map{Image: "Volume1/swap.img"})
	must(t, err)
	b.wantProblem("backup-uncovered", "")

	const rarely = "0 0 29 2 *"
	for _, r := range []api.ScheduleSpec{
		{Name: "n", Task: api.TaskBackup, Sources: []string{"Volume1/vm"}, Keep: "1", When: rarely, To: to},
		{Name: "v", Task: api.TaskVerify, Sources: []string{"Volume1"}, ReadPercent: 100, When: rarely, To: to},
	} {
		r.Zone = "UTC"
		_, err = b.client.CreateSchedule(ctx, r)
		must(t, err)
	}
	b.wantProblem("backup-uncovered", "schedule: Volume1/swap.img")
	_, err = b.client.ChangeImage(ctx, "Volume1/swap.img", api.ChangeImage{BackupExempt: new(true)})
	must(t, err)
	b.wantProblem("backup-uncovered", "")

	runSchedule := func(name string) error { _, err := b.client.RunSchedule(ctx, name); return err }
	apitest.WantRefusal(t, runSchedule("v"), api.Failed, "no restore point")
	must(t, runSchedule("n"))
	must(t, runSchedule("v"))
	b.wantProblem("backup-old", "")
	files, err := filepath.Glob(to + "/*/*.qcow2")
	must(t, err)
	rotFile(t, files[0])
	apitest.WantRefusal(t, runSchedule("v"), api.Failed, "Volume1/vm/db.img cannot be restored")
	if s, err := b.client.Schedule(ctx, "v"); err != nil || s.Current != nil || s.When != rarely {
		t.Errorf("it is retried, or has other times: %+v, %v", s, err)
	}
	b.wantProblem("backup-old", "Volume1/vm/db.img (none)")
	_, err = b.client.RunBackup(ctx, api.RunBackup{Volume: "Volume1", To: to + "/"})
	must(t, err)
	b.wantProblem("backup-old", "")

	_, err = b.client.ChangeSchedule(ctx, "n", api.ChangeSchedule{When: new("daily"), Paused: new(true)})
	must(t, err)
	must(t, b.client.DeleteSchedule(ctx, "v"))
	must(t, os.Rename(to, to+".away")) // the status does not look there
	b.setHour(int(time.Since(scheduleStart).Hours()) + 51)
	b.wantProblem("backup-old-paused", "Volume1/vm/db.img (2")
	must(t, os.Rename(to+".away", to))
	_, err = b.client.DeleteBackup(ctx, api.DeleteBackup{Image: "Volume1/vm/db.img", From: to, Force: true})
	must(t, err)
	b.wantProblem("backup-old-paused", "Volume1/vm/db.img (none)")
	must(t, b.client.DeleteSchedule(ctx, "n"))
	b.wantProblem("backup-old-paused", "")
	if ages, err := b.daemon.db.ScheduleStore().BackupAges(ctx); err != nil || len(ages) > 0 {
		t.Errorf("%+v, %v", ages, err)
	}
}

func TestVerifyOfDatabasesAndBesideAFirstBackup(t *testing.T) {
	b, _ := newBackupNode(t, "db.img")
	ctx, to := t.Context(), t.TempDir()
	wantWarning := func(text string) {
		t.Helper()
		v, err := b.client.VerifyBackup(ctx, api.VerifyBackup{From: to})
		if err != nil || !v.OK || !strings.Contains(strings.Join(v.Warnings, ""), text) {
			t.Fatalf("%+v, %v; want %q", v, err, text)
		}
	}
	_, err := b.client.CreateSchedule(ctx,
		api.ScheduleSpec{Name: "d", Task: api.TaskDatabase, Keep: "2", When: "0 0 29 2 *", Zone: "UTC", To: to,
			Unencrypted: true})
	must(t, err)
	_, err = b.client.RunSchedule(ctx, "d")
	must(t, err)
	wantWarning("saved databases, but no restore point")

	// The hook holds the first backup between its snapshot and its point.
	gate := t.TempDir()
	_, err = b.client.SetHook(ctx, api.Hook{Image: "Volume1/db.img", LimitNS: int64(5 * time.Minute),
		After: "cd " + gate + "; touch reached; while [ -e reached ]; do sleep 0.05; done"})
	must(t, err)
	ended := make(chan error, 1)
	go func() {
		_, err := b.client.RunBackup(ctx, api.RunBackup{Volume: "Volume1", To: to})
		ended <- err
	}()
	eventually.NoError(t, "the hook runs", func() error { _, err := os.Stat(gate + "/reached"); return err })
	wantWarning("its first backup is in progress")
	must(t, os.Remove(gate+"/reached"))
	must(t, <-ended)

	files, err := filepath.Glob(to + "/*/*.db")
	must(t, err)
	rotFile(t, files[0])
	_, err = b.client.VerifyBackup(ctx, api.VerifyBackup{From: to})
	apitest.WantRefusal(t, err, api.Failed, filepath.Base(files[0]))
	_, err = b.client.VerifyBackup(ctx, api.VerifyBackup{From: to, Volume: "Volume1"})
	must(t, err)
}
