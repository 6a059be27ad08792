package labtest

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// showLogs prints the end of each program's output if the test failed, and keeps all of it in keepFolder. It does not
// print the stacks from Lab.QuitDaemons, which would displace the last messages.
func showLogs(t testing.TB, dir string) {
	const maxBytes = 12 << 10
	keep := keepFolder(t.Failed())
	if keep != "" {
		_ = os.MkdirAll(keep, 0o750) // each write below reports a failure
	}
	logs, _ := filepath.Glob(filepath.Join(dir, "*.log"))
	for _, path := range logs {
		text, _ := os.ReadFile(path)
		if keep != "" {
			name := strings.ReplaceAll(t.Name(), "/", "-") + "-" + filepath.Base(path)
			if err := os.WriteFile(filepath.Join(keep, name), text, 0o600); err != nil {
				t.Logf("cannot keep the log: %v", err)
			}
		}
		if t.Failed() {
			text, _, _ = bytes.Cut(text, []byte("SIGQUIT: quit\n"))
			t.Logf("%s:\n%s", filepath.Base(path), text[max(0, len(text)-maxBytes):])
		}
	}
	if t.Failed() && keep != "" {
		t.Logf("the whole logs are in %s", keep)
	}
}

// keepFolder returns where a test's logs are kept, or "". LUNAR_KEEP takes the logs of all tests. The runner sets
// LUNAR_KEEP_FAILED, because a rare failure may not recur and its cause often precedes the printed end of a log.
func keepFolder(failed bool) string {
	if keep := os.Getenv("LUNAR_KEEP"); keep != "" || !failed {
		return keep
	}
	return os.Getenv("LUNAR_KEEP_FAILED")
}
