package daemon

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"lunar/datapath/drbd/fencepeer"
)

// A mirror's I/O is frozen until the helper has started and answered.
func TestDRBDHelperRunsBeforeTheLargePackages(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self, "-test.run=^$") // an event that the helper ignores
	cmd.Args[0] = "/run/drbd/" + fencepeer.Name
	cmd.Env = []string{"GODEBUG=inittrace=1"}
	out, err := cmd.CombinedOutput()
	if trace := string(out); err != nil || !strings.Contains(trace, "init os @") || strings.Contains(trace, "init net @") {
		t.Errorf("the helper must run after package os and before package net: %v\n%s", err, trace)
	}
}
