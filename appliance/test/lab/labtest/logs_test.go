package labtest

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

// endedTest is a test with a given result, whose output is discarded.
type endedTest struct {
	testing.TB
	failed bool
}

func (e endedTest) Failed() bool      { return e.failed }
func (endedTest) Name() string        { return "TestLab/step" }
func (endedTest) Logf(string, ...any) {}

func TestWholeLogsAreKept(t *testing.T) {
	for name, c := range map[string]struct {
		variable     string
		failed, kept bool
	}{
		"failed":            {"LUNAR_KEEP_FAILED", true, true},
		"passed":            {"LUNAR_KEEP_FAILED", false, false},
		"passed, requested": {"LUNAR_KEEP", false, true},
	} {
		t.Run(name, func(t *testing.T) {
			dir, keep := t.TempDir(), filepath.Join(t.TempDir(), "new")
			t.Setenv("LUNAR_KEEP", "")
			t.Setenv(c.variable, keep)
			text := bytes.Repeat([]byte("a line\n"), 10000)
			Check(t, os.WriteFile(filepath.Join(dir, "n1.log"), text, 0o600))
			showLogs(endedTest{t, c.failed}, dir)
			got, err := os.ReadFile(filepath.Join(keep, "TestLab-step-n1.log"))
			if kept := bytes.Equal(got, text); kept != c.kept {
				t.Errorf("kept: %v, want %v (%v)", kept, c.kept, err)
			}
		})
	}
}
