package daemon

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

func passwordFile(t *testing.T, password string) string {
	name := filepath.Join(t.TempDir(), "env")
	must(t, os.WriteFile(name, []byte("LUNAR_BACKUP_PASSWORD="+password), 0o600))
	return name
}

func TestPlainFolderInPlaceOfAnEncryptedOne(t *testing.T) {
	b, _ := newBackupNode(t, "db.img")
	ctx, to, plain, env := t.Context(), t.TempDir(), t.TempDir(), passwordFile(t, "a long password")
	_, err := b.client.CreateSchedule(ctx, api.ScheduleSpec{Name: "s", Task: api.TaskBackup, When: "0 0 29 2 *",
		Sources: []string{"Volume1"}, Keep: "2", To: to, EnvFile: env, Encrypt: true})
	must(t, err)
	folder := filepath.Dir(b.runBackups(api.RunBackup{Volume: "Volume1", To: plain}, 1)[0].Images[0].File)
	must(t, os.CopyFS(to, os.DirFS(plain)))
	readers := map[string]func(r api.RestoreBackup) ([]string, error){
		"restore": func(r api.RestoreBackup) ([]string, error) {
			r.As = "Volume1/back"
			image, err := b.client.RestoreBackup(ctx, r)
			_ = b.client.DeleteImage(ctx, r.As, true)
			return image.Warnings, err
		},
		"in place": func(r api.RestoreBackup) ([]string, error) {
			r.As = r.Image
			done, err := b.client.RestoreInPlace(ctx, api.RestoreInPlace{RestoreBackup: r})
			return done.Warnings, err
		},
		"volume": func(r api.RestoreBackup) ([]string, error) {
			must(t, b.client.DeleteImage(ctx, r.Image, true))
			defer b.createImages("db.img")
			plan, err := b.client.RestoreVolume(ctx,
				api.RestoreVolume{Volume: "Volume1", From: r.From, EnvFile: r.EnvFile, DryRun: true, ImagesOnly: true})
			return plan.Warnings, err
		},
		"verify": func(r api.RestoreBackup) ([]string, error) {
			v, err := b.client.VerifyBackup(ctx, api.VerifyBackup{From: r.From, EnvFile: r.EnvFile})
			return v.Warnings, err
		},
		"points": func(r api.RestoreBackup) ([]string, error) {
			l, err := b.client.BackupListing(ctx, r.From, r.EnvFile, "")
			return l.Warnings, err
		},
	}
	for name, read := range readers {
		for _, c := range []struct {
			from, env, want string
			fails           bool
		}{
			{plain, "", "", false},
			{plain, env, "a password is set", false},
			{to, "", "schedule s encrypts it", name != "points"},
			{filepath.Join(to, folder), env, "a password is set", false},
		} {
			said, err := read(api.RestoreBackup{Image: "Volume1/db.img", From: c.from, EnvFile: c.env})
			if err != nil {
				said = append(said, err.Error())
			}
			text := strings.Join(said, "; ")
			if (err != nil) != c.fails || !strings.Contains(text, c.want) ||
				strings.Contains(text, "not encrypted") != (c.want != "") {
				t.Errorf("%s, %+v: %s", name, c, text)
			}
		}
	}
}

func TestPointsBesideAnotherPassword(t *testing.T) {
	b, _ := newBackupNode(t, "db.img")
	ctx, to, env := t.Context(), t.TempDir(), passwordFile(t, "a long password")
	b.addDisk(api.AddVolume{Device: b.disk(), Format: "xfs", Name: "A"}, "")
	_, err := b.client.CreateImage(ctx, api.CreateImage{Image: "A/a.img", Size: 1 << 20})
	must(t, err)
	other := b.runBackups(api.RunBackup{Volume: "A", To: to, EnvFile: passwordFile(t, "another password"),
		Encrypt: true}, 1)[0]
	_, err = b.client.BackupListing(ctx, to, env, "")
	apitest.WantRefusal(t, err, api.Refused, "the password does not decrypt")

	own := b.runBackups(api.RunBackup{Volume: "Volume1", To: to, EnvFile: env, Encrypt: true}, 1)[0]
	l, err := b.client.BackupListing(ctx, to, env, "")
	if err != nil || len(l.Points) != 1 || l.Points[0].Name != own.Name || len(l.Warnings) > 0 || len(l.Unread) != 1 ||
		l.Unread[0].Folder != filepath.Dir(other.Images[0].File) || !strings.Contains(l.Unread[0].Reason, "password") {
		t.Fatalf("%+v, %v", l, err)
	}
}

func TestGivingUpTellsWhetherCopiesMayStay(t *testing.T) {
	b, _ := newBackupNode(t, "db.img")
	for _, answers := range []bool{true, false} {
		to := t.TempDir()
		b.runBackups(api.RunBackup{Volume: "Volume1", To: to}, 1)
		if must(t, os.RemoveAll(to)); answers {
			must(t, os.Mkdir(to, 0o700))
		}
		order := api.DeleteBackup{Volume: "Volume1", From: to, All: true, Force: true}
		done, err := b.client.DeleteBackup(t.Context(), order)
		if err != nil || done.Unreached == answers || done.Freed > 0 || len(done.Points) > 0 {
			t.Errorf("answers %t: %+v, %v", answers, done, err)
		}
	}
}

func TestFullThinImageIsRestoredThin(t *testing.T) {
	const size = 1 << 20
	b, _ := newBackupNode(t)
	ctx, to := t.Context(), t.TempDir()
	for _, kind := range []string{"thin", "thick"} {
		order := api.CreateImage{Image: "Volume1/" + kind, Size: size, Thick: kind == "thick"}
		_, err := b.client.CreateImage(ctx, order)
		must(t, err)
	}
	fill := func() { b.fillWithZeroes("thin", size) } // which a thin restore leaves out
	wantFull := func(when string, thinToo bool) {
		t.Helper()
		all, err := b.client.Images(ctx, "Volume1")
		if err != nil || len(all) != 2 || all[0].Allocated < size || (all[1].Allocated >= size) != thinToo {
			t.Fatalf("%s: %+v, %v", when, all, err)
		}
	}
	fill()
	wantFull("at first", true)
	b.runBackups(api.RunBackup{Volume: "Volume1", To: to}, 1)
	for _, image := range []string{"Volume1/thin", "Volume1/thick"} {
		must(t, b.client.DeleteImage(ctx, image, true))
	}
	_, err := b.client.RestoreVolume(ctx, api.RestoreVolume{Volume: "Volume1", From: to})
	must(t, err)
	wantFull("after the volume's restore", false)

	fill()
	for _, image := range []string{"Volume1/thin", "Volume1/thick"} {
		order := api.RestoreBackup{Image: image, From: to}
		_, err = b.client.RestoreInPlace(ctx, api.RestoreInPlace{RestoreBackup: order})
		must(t, err)
	}
	wantFull("after a restore in place", false)
}
