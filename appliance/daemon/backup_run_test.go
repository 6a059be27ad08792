package daemon

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/internal/eventually"
)

func (b *testNode) createImages(paths ...string) {
	b.t.Helper()
	for _, p := range paths {
		_, err := b.client.CreateImage(b.t.Context(), api.CreateImage{Image: "Volume1/" + p, Size: 1 << 20})
		must(b.t, err)
	}
}

// newBackupNode returns a node whose Volume1 has those images, and the volume's device.
func newBackupNode(t *testing.T, paths ...string) (b *testNode, device string) {
	b = newTestNode(t)
	b.start()
	device = b.disk()
	_, err := b.client.AddVolume(t.Context(), api.AddVolume{Device: device, Format: "xfs"})
	must(t, err)
	b.createImages(paths...)
	return b, device
}

func (b *testNode) awaitProblem(kind string, want bool) {
	b.t.Helper()
	b.awaitStatus("the status of "+kind, func(s *api.Status) bool {
		return slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Kind == kind }) == want
	})
}

func (b *testNode) awaitStatus(what string, holds func(*api.Status) bool) {
	b.t.Helper()
	eventually.True(b.t, what, func() bool {
		status, err := b.client.Status(b.t.Context())
		return err == nil && holds(&status)
	})
}

func TestBackupNamesDamagedImage(t *testing.T) {
	b, _ := newDamagedNode(t)
	ctx, to := t.Context(), t.TempDir()
	images, err := b.client.Images(ctx, "Volume1")
	must(t, err)
	if len(images) != 2 || !images[0].Unreadable || images[1].Unreadable {
		t.Errorf("images: %+v", images)
	}
	for _, named := range [][]string{nil, {"Volume1/db.img", "Volume1/web.img"}} {
		run, err := b.client.RunBackup(ctx, api.RunBackup{Volume: "Volume1", To: to, Images: named})
		if err != nil || len(run.Point.Images) != 1 || !slices.Equal(run.LeftOut, []string{"Volume1/db.img"}) {
			t.Fatalf("%+v, %v", run, err)
		}
	}
	b.awaitProblem("backup-incomplete", true)
}

func TestBackupOfDeepImage(t *testing.T) {
	b, _ := newBackupNode(t, "a.img", strings.Repeat("d/", 100)+"deep.img")
	run, err := b.client.RunBackup(t.Context(), api.RunBackup{Volume: "Volume1", To: t.TempDir()})
	if err != nil || len(run.Point.Images) != 2 || len(run.Warnings) > 0 {
		t.Errorf("%+v, %v", run, err)
	}
}

func TestRestoreReportsDamagedBackup(t *testing.T) {
	b, _ := newBackupNode(t, "db.img")
	ctx, order := t.Context(), api.RunBackup{Volume: "Volume1", To: t.TempDir()}
	good, err := b.client.RunBackup(ctx, order)
	must(t, err)
	bad, err := b.client.RunBackup(ctx, order)
	must(t, err)
	file := filepath.Join(order.To, bad.Point.Images[0].File)
	data, err := os.ReadFile(file)
	must(t, err)
	data[len(data)-1]++
	must(t, os.WriteFile(file, data, 0o600))

	_, err = b.client.RestoreBackup(ctx, api.RestoreBackup{Image: "Volume1/db.img", From: order.To})
	apitest.WantRefusal(t, err, api.Failed, "is damaged", "--point "+good.Point.Name)
	b.awaitProblem("backup-damaged", true)
	run, err := b.client.RunBackup(ctx, order)
	if err != nil || !run.Point.Images[0].Full || len(run.Warnings) != 1 {
		t.Errorf("%+v, %v", run, err)
	}
	b.awaitProblem("backup-damaged", false)
}

func TestBackupSparesDeletedImage(t *testing.T) {
	b, _ := newBackupNode(t, "db.img", "web.img")
	ctx, order := t.Context(), api.RunBackup{Volume: "Volume1", To: t.TempDir(), Keep: "2"}
	var run api.BackupRun
	var err error
	for i := range 5 {
		if i == 2 {
			must(t, b.client.DeleteImage(ctx, "Volume1/db.img", true))
		}
		run, err = b.client.RunBackup(ctx, order)
		must(t, err)
	}
	points, err := b.client.BackupPoints(ctx, order.To, "", "")
	if err != nil || len(points) != 3 || !slices.Equal(run.Spared, []string{"Volume1/db.img"}) {
		t.Errorf("%+v, %+v, %v", run, points, err)
	}
	_, err = b.client.RestoreBackup(ctx, api.RestoreBackup{Image: "Volume1/db.img", From: order.To})
	must(t, err)
}

func TestBackupGetsPastImageThatFails(t *testing.T) {
	b, _ := newBackupNode(t, "a.img", "b.img", "c.img")
	ctx, order := t.Context(), api.RunBackup{Volume: "Volume1", To: t.TempDir()}
	b.interruptSecondRun(order, "b.img@*")
	run, err := b.client.RunBackup(ctx, order)
	if err != nil || run.Continued == "" || len(run.Point.Images) != 3 || len(run.LeftOut) > 0 ||
		len(run.Warnings) != 1 || !strings.Contains(run.Warnings[0], "b.img is left out") {
		t.Errorf("%+v, %v", run, err)
	}
}

func TestDamageThatDestinationCannotNote(t *testing.T) {
	b, _ := newBackupNode(t, "db.img", "web.img")
	ctx, order := t.Context(), api.RunBackup{Volume: "Volume1", To: t.TempDir()}
	first, err := b.client.RunBackup(ctx, order)
	must(t, err)
	file, restore := filepath.Join(order.To, first.Point.Images[0].File), api.RestoreBackup{From: order.To}
	must(t, os.WriteFile(file, make([]byte, first.Point.Images[0].Stored), 0o600))
	must(t, os.MkdirAll(file+".damaged.part/x", 0o700))
	restore.Image = "Volume1/db.img"
	_, err = b.client.RestoreBackup(ctx, restore)
	apitest.WantRefusal(t, err, api.Failed, "cannot be recorded", "no other good copy")
	b.awaitProblem("backup-damaged", true)

	run, err := b.client.RunBackup(ctx, order)
	if err != nil || !run.Point.Images[0].Full || run.Point.Images[1].Full {
		t.Fatalf("%+v, %v", run, err)
	}
	b.awaitProblem("backup-damaged", false)
	_, err = b.client.RestoreBackup(ctx, restore)
	must(t, err)
}

// interruptSecondRun leaves a pending point in which the files that match pattern cannot be written.
// A run that cannot commit its point shows their names, and a folder in their place fails each try.
func (b *testNode) interruptSecondRun(order api.RunBackup, pattern string) {
	b.t.Helper()
	first, err := b.client.RunBackup(b.t.Context(), order)
	must(b.t, err)
	folder := filepath.Dir(filepath.Join(order.To, first.Point.Images[0].File))
	blocker := folder + "/catalog-0000000004.json.part"
	must(b.t, os.MkdirAll(blocker+"/x", 0o700))
	if _, err := b.client.RunBackup(b.t.Context(), order); err == nil {
		b.t.Fatal("the point was committed")
	}
	must(b.t, os.RemoveAll(blocker))
	written, err := filepath.Glob(folder + "/" + pattern)
	must(b.t, err)
	for _, file := range written {
		if !strings.Contains(file, first.Point.Name) {
			must(b.t, os.Remove(file))
			must(b.t, os.MkdirAll(file+".part/x", 0o700))
		}
	}
}

func TestFullBackupAfterInterruptedOne(t *testing.T) {
	b, _ := newBackupNode(t, "a.img", "b.img")
	for pattern, firstIsFull := range map[string]bool{"b.img@*": false, "*.img@*": true} {
		order := api.RunBackup{Volume: "Volume1", To: t.TempDir(), Full: true}
		b.interruptSecondRun(order, pattern)
		run, err := b.client.RunBackup(t.Context(), order)
		if err != nil || run.Point.Images[0].Full != firstIsFull || !run.Point.Images[1].Full {
			t.Errorf("%s: %+v, %v", pattern, run, err)
		}
	}
	order := api.RunBackup{Volume: "Volume1", To: t.TempDir()}
	b.interruptSecondRun(order, "b.img@*")
	must(t, b.client.DeleteImage(t.Context(), "Volume1/b.img", true))
	run, err := b.client.RunBackup(t.Context(), order)
	if err != nil || !slices.Equal(run.LeftOut, []string{"Volume1/b.img"}) {
		t.Errorf("an image that neither point has: %+v, %v", run, err)
	}
}

// newDamagedNode returns a node with db.img, whose inode is damaged, and web.img.
func newDamagedNode(t *testing.T) (b *testNode, device string) {
	b, device = newBackupNode(t, "db.img", "web.img")
	must(t, b.client.OfflineVolume(t.Context(), "Volume1", false))
	damage := exec.Command("xfs_db", "-x", "-c", "path /db.img", "-c", "write -c core.nlinkv2 7", device)
	if out, err := damage.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	b.bringOnline()
	return b, device
}

func (b *testNode) bringOnline() {
	b.t.Helper()
	_, err := b.client.OnlineVolume(b.t.Context(), "Volume1")
	must(b.t, err)
	eventually.True(b.t, "the volume is back", func() bool {
		_, err := b.client.Images(b.t.Context(), "Volume1")
		return err == nil
	})
}

func TestBeginBackupRefusesDamagedImage(t *testing.T) {
	b, _ := newDamagedNode(t)
	for _, named := range [][]string{{"Volume1/db.img", "Volume1/web.img"}, nil} {
		begun, err := b.client.BeginBackup(t.Context(), api.BeginBackup{Volume: "Volume1", Images: named})
		if err == nil || !strings.Contains(err.Error(), "db.img") {
			t.Fatalf("%+v, %v", begun, err)
		}
	}
}

func TestIncompleteBackupAlert(t *testing.T) {
	b, device := newDamagedNode(t)
	to := t.TempDir()
	run := func(series string, images ...string) {
		t.Helper()
		order := api.RunBackup{Volume: "Volume1", To: to, Series: series, Images: images}
		_, err := b.client.RunBackup(t.Context(), order)
		must(t, err)
	}
	run("nightly")
	run("", "Volume1/web.img")
	b.awaitProblem("backup-incomplete", true)
	run("", "Volume1/db.img", "Volume1/web.img")
	must(t, b.client.OfflineVolume(t.Context(), "Volume1", false))
	if out, err := exec.Command("xfs_repair", device).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	b.bringOnline()
	run("")
	b.awaitProblem("backup-incomplete", false)
}

func TestDeleteBackup(t *testing.T) {
	b, _ := newBackupNode(t, "db.img", "web.img")
	ctx, order := t.Context(), api.RunBackup{Volume: "Volume1", To: t.TempDir(), Keep: "1"}
	remove := api.DeleteBackup{Image: "Volume1/db.img", From: order.To}
	_, err := b.client.DeleteBackup(ctx, remove)
	apitest.WantRefusal(t, err, api.NotFound, "no copy", "backup points")
	first, err := b.client.RunBackup(ctx, order)
	must(t, err)
	_, err = b.client.DeleteBackup(ctx, remove)
	apitest.WantRefusal(t, err, api.Refused, "still exists", "--force")
	must(t, b.client.DeleteImage(ctx, remove.Image, true))
	_, err = b.client.RunBackup(ctx, order)
	must(t, err)

	for _, remove.DryRun = range []bool{true, false} {
		done, err := b.client.DeleteBackup(ctx, remove)
		if err != nil || !slices.Equal(done.Dropped, []string{first.Point.Name}) || done.Freed == 0 {
			t.Fatalf("%+v, %v", done, err)
		}
		if _, err := os.Stat(filepath.Join(order.To, first.Point.Images[0].File)); (err == nil) != remove.DryRun {
			t.Errorf("its file, with dry run %t: %v", remove.DryRun, err)
		}
	}
	_, err = b.client.RestoreBackup(ctx, api.RestoreBackup{Image: "Volume1/web.img", From: order.To, As: "Volume1/x"})
	must(t, err)
	_, err = b.client.DeleteBackup(ctx, api.DeleteBackup{Image: "Volume1/web.img", From: order.To, Force: true})
	must(t, err)
	run, err := b.client.RunBackup(ctx, order)
	if err != nil || len(run.Spared) > 0 || !run.Point.Images[0].Full {
		t.Errorf("%+v, %v", run, err)
	}
}
