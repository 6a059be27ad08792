package ioflusher

import (
	"os/exec"
	"strings"
	"testing"
)

func TestProgramLosesItsProtectionFromTheOOMKiller(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "sh", "-c", "read -r _; cat /proc/self/oom_score_adj")
	var out strings.Builder
	cmd.Stdout = &out
	started, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := StartWithout(cmd); err != nil {
		t.Fatal(err)
	}
	if err := started.Close(); err != nil {
		t.Error(err)
	}
	if err := cmd.Wait(); err != nil || out.String() != "500\n" {
		t.Errorf("the program's score is %q: %v", out.String(), err)
	}
}
