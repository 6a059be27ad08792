package daemon

import (
	"os"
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
