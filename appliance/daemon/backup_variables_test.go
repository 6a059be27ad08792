package daemon

import (
	"os"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

func TestEmptyDestinationNamesAmbiguousVariables(t *testing.T) {
	b, _ := newBackupNode(t, "a.img")
	dir := t.TempDir()
	must(t, os.WriteFile(dir+"/restic", []byte("#!/bin/sh\necho []\n"), 0o700))
	must(t, os.WriteFile(dir+"/env", []byte("RESTIC_REPOSITORY=/srv/repo # the new one\n"), 0o600))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	r := api.RestoreBackup{Image: "Volume1/a.img", From: "restic:", EnvFile: dir + "/env"}
	_, err := b.client.RestoreBackup(t.Context(), r)
	apitest.WantRefusal(t, err, api.NotFound, "no restore point", "line 1 of "+r.EnvFile)
}

func TestAmbiguousPasswordIsRefusedOrReported(t *testing.T) {
	const value, cause = "northgate-7712-river # in the safe", "line 1 has a comment"
	b, _ := newBackupNode(t, "a.img")
	ctx, to, file := t.Context(), t.TempDir(), t.TempDir()+"/env"
	run := func(value string) (api.BackupRun, error) {
		must(t, os.WriteFile(file, []byte("LUNAR_BACKUP_PASSWORD="+value), 0o600))
		return b.client.RunBackup(ctx, api.RunBackup{Volume: "Volume1", To: to, EnvFile: file, Encrypt: true})
	}
	wantWarning := func(warnings []string, err error) {
		t.Helper()
		if err != nil || !strings.Contains(strings.Join(warnings, "\n"), cause) {
			t.Errorf("%q, %v", warnings, err)
		}
	}
	_, err := run(value)
	apitest.WantRefusal(t, err, api.Refused, cause)
	_, err = run("'" + value + "'") // the key that earlier releases have derived from the unquoted line
	must(t, err)
	second, err := run(value)
	wantWarning(second.Warnings, err)
	v, err := b.client.VerifyBackup(ctx, api.VerifyBackup{From: to, EnvFile: file})
	wantWarning(v.Warnings, err)
	image, err := b.client.RestoreBackup(ctx, api.RestoreBackup{Image: "Volume1/a.img", From: to, EnvFile: file})
	wantWarning(image.Warnings, err)
}
