package guard

import (
	"os"
	"path/filepath"
	"testing"
)

func TestUnstoppable(t *testing.T) {
	class := t.TempDir()
	for name, text := range map[string]string{"watchdog0": "1\n", "watchdog1": "0\n"} {
		if err := os.MkdirAll(filepath.Join(class, name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(class, name, "nowayout"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for name, want := range map[string]bool{"/dev/watchdog": true, "/dev/watchdog0": true, "/dev/watchdog1": false, "/dev/watchdog2": false, "": false} {
		if unstoppable(class, name) != want {
			t.Errorf("%q: not %t", name, want)
		}
	}
}
