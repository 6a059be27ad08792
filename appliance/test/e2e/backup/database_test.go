package backup

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const chapSecret = "a-secret-of-chap"

// saveAndRestoreDatabase lets a schedule save the database, destroys the node's state, and restores it.
func (n *singleNode) saveAndRestoreDatabase(to, envFile, flags string) {
	n.t.Helper()
	n.write("write -P 1 0 1M")
	saved, where := n.export("V/disk.img"), fmt.Sprintf("%s --env-file %s", to, envFile)
	n.script("schedule create db database --keep 2 --when monthly --to "+where+" "+flags,
		"schedule run db", "schedule run db")
	_, err := n.CtlInput(n.ctx, chapSecret, "target", "chap", diskTarget, "--user", "me")
	labtest.Check(n.t, err)
	r := ctlJSON[api.ScheduleRun](n, "schedule", "run", "db")
	if r.Result != api.RunOK || strings.Contains(r.Text, "deleted") {
		n.t.Errorf("%+v", r)
	}
	n.script("backup run V --to "+where, "backup points --from "+where, "backup verify --from "+where)

	labtest.Check(n.t, n.Stop())
	labtest.Check(n.t, os.RemoveAll(n.lab.Path("lab-state")))
	restore := "cluster restore --config " + n.ConfigPath + " --from " + where
	n.refused(restore+" 1999", "the newest: cluster_database-")
	n.script(restore + " newest")
	if left, _ := filepath.Glob(n.lab.Path("lab-state") + "/*.db"); len(left) > 0 {
		n.t.Errorf("%v is left", left)
	}
	labtest.Check(n.t, n.Start(n.ctx))
	withSecret := strings.Replace(n.url, "://", "://me%"+chapSecret+"@", 1)
	labtest.Check(n.t, lab.Poll(limit, func() error { return lab.Equal(n.ctx, saved, withSecret) }))
	if _, err := lab.Run(n.ctx, "iscsi-inq", n.url); err == nil {
		n.t.Error("the restored target needs no secret")
	}
	n.script("schedule run db")
}

func TestDatabaseSchedule(t *testing.T) {
	n, to := newSingleNode(t, 8*mib), t.TempDir()
	envFile := n.lab.Path("backup.env")
	labtest.Check(t, os.WriteFile(envFile, nil, 0o600))
	create := "schedule create db database --keep 2 --when monthly --env-file " + envFile + " --to "
	n.refused(create+to+" --encrypt", "need a password")
	n.refused(create+"rclone:"+to, "--unencrypted")
	n.refused(create+to, "--unencrypted")
	n.refused(create+to+" V", "no volume")
	labtest.Check(t, os.WriteFile(envFile, []byte("LUNAR_BACKUP_PASSWORD=a long password"), 0o600))
	n.saveAndRestoreDatabase(to, envFile, "--encrypt")

	files, _ := filepath.Glob(to + "/cluster_database-*/2*.enc")
	// Four runs were requested, and the restored node repeats the one that was in progress when it was saved.
	if len(files) < 4 || !strings.HasSuffix(files[len(files)-1], fmt.Sprintf("-%d.db.enc", len(files))) {
		t.Fatal("a manual run has expired a copy:", files)
	}
	for _, file := range files {
		data, _ := os.ReadFile(file)
		if info, err := os.Stat(file); err != nil || info.Mode() != 0o600 || bytes.Contains(data, []byte(diskTarget)) {
			t.Errorf("%s is not private: %v, %v", file, info, err)
		}
	}
	labtest.Check(t, os.RemoveAll(filepath.Dir(files[0])))
	n.refused("schedule run db", "none of the databases that were saved earlier")
	labtest.Check(t, lab.Poll(limit, func() error {
		s, err := n.Ctl(n.ctx, "--json", "status")
		if strings.Contains(s+fmt.Sprint(err), "schedule/db") {
			return nil
		}
		return fmt.Errorf("no alert in %s", s)
	}))
	n.refused("schedule set db --encrypt=false --to "+to, "--unencrypted")
	n.script("schedule set db --encrypt=false --unencrypted --to "+to, "schedule run db")
	files, _ = filepath.Glob(to + "/cluster_database-*/*.db")
	labtest.Check(t, n.Stop())
	n.script("cluster restore --force --config " + n.ConfigPath + " " + strings.Join(files, " "))
}

func TestEncryptedSaveAndRestore(t *testing.T) {
	n := newSingleNode(t, 8*mib)
	n.write("write -P 1 0 1M")
	want := n.export("V/disk.img")
	saved, file, right, wrong := n.lab.Path("saved"), n.lab.Path("renamed"), n.lab.Path("right"), n.lab.Path("wrong")
	labtest.Check(t, os.WriteFile(right, []byte("a long passphrase\n"), 0o600))
	labtest.Check(t, os.WriteFile(wrong, []byte("another passphrase\n"), 0o600))
	n.script("cluster save " + saved + " --passphrase-file " + right)
	labtest.Check(t, os.Rename(saved, file))
	data, err := os.ReadFile(file)
	if err != nil || bytes.Contains(data, []byte(diskTarget)) {
		t.Errorf("the file is not encrypted: %v", err)
	}

	labtest.Check(t, n.Stop())
	restore := "cluster restore " + file + " --config " + n.ConfigPath
	n.refused(restore+" --force", "--passphrase-file")
	n.refused(restore+" --force --passphrase-file "+wrong, "cannot be decrypted")
	n.refused(restore+" --passphrase-file "+right, "restore "+file+": ") // the node has a database
	labtest.Check(t, os.RemoveAll(n.lab.Path("lab-state")))
	n.script(restore + " --passphrase-file " + right)
	labtest.Check(t, n.Start(n.ctx))
	labtest.Check(t, lab.Poll(limit, func() error { return lab.Equal(n.ctx, want, n.url) }))
}

func TestDatabaseScheduleWithRestic(t *testing.T) {
	c := newRemoteCase(t)
	runTool(c.ctx, t, "restic", "-r", c.dir, "init")
	c.saveAndRestoreDatabase("restic:"+c.dir, c.envFile, "--encrypt")
}

func TestDatabaseScheduleWithRclone(t *testing.T) {
	c := newRemoteCase(t)
	c.setVariables("LUNAR_BACKUP_PASSWORD=a long password")
	c.saveAndRestoreDatabase("rclone:"+c.dir, c.envFile, "--encrypt")
}
