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
	eventually.True(b.t, "the status of "+kind, func() bool {
		status, err := b.client.Status(b.t.Context())
		isIt := func(p api.Problem) bool { return p.Kind == kind }
		return err == nil && slices.ContainsFunc(status.Problems, isIt) == want
	})
}

func TestBackupNamesDamagedImage(t *testing.T) {
	b, device := newBackupNode(t, "db.img", "web.img")
	ctx, to := t.Context(), t.TempDir()
	must(t, b.client.OfflineVolume(ctx, "Volume1", false))
	damage := exec.Command("xfs_db", "-x", "-c", "path /db.img", "-c", "write -c core.nlinkv2 7", device)
	if out, err := damage.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	_, err := b.client.OnlineVolume(ctx, "Volume1")
	must(t, err)
	var images []api.Image
	eventually.True(t, "the volume is back", func() bool {
		images, err = b.client.Images(ctx, "Volume1")
		return err == nil
	})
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
	_, err = b.client.RunBackup(ctx, api.RunBackup{Volume: "Volume1", To: to, Images: []string{"Volume1/web.img"}})
	must(t, err)
	b.awaitProblem("backup-incomplete", false)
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

// A folder in the place of its file stands for any cause that fails one image at each try.
func TestBackupGetsPastImageThatFails(t *testing.T) {
	b, _ := newBackupNode(t, "a.img", "b.img", "c.img")
	ctx, order := t.Context(), api.RunBackup{Volume: "Volume1", To: t.TempDir()}
	first, err := b.client.RunBackup(ctx, order)
	must(t, err)
	folder := filepath.Dir(filepath.Join(order.To, first.Point.Images[0].File))
	// A run that cannot commit its point shows the names of its files.
	blocker := folder + "/catalog-0000000004.json.part"
	must(t, os.MkdirAll(blocker+"/x", 0o700))
	if _, err := b.client.RunBackup(ctx, order); err == nil {
		t.Fatal("the point was committed")
	}
	must(t, os.RemoveAll(blocker))
	written, err := filepath.Glob(folder + "/b.img@*")
	must(t, err)
	for _, file := range written {
		if !strings.HasSuffix(file, first.Point.Images[1].File) {
			must(t, os.Remove(file))
			must(t, os.MkdirAll(file+".part/x", 0o700))
		}
	}
	run, err := b.client.RunBackup(ctx, order)
	if err != nil || run.Continued == "" || len(run.Point.Images) != 3 || len(run.LeftOut) > 0 ||
		len(run.Warnings) != 1 || !strings.Contains(run.Warnings[0], "b.img is left out") {
		t.Errorf("%+v, %v", run, err)
	}
}
