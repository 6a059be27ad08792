package filesystem

import (
	"os"
	"path/filepath"
	"testing"
)

func TestOnlyTheDefaultWritebackIntervalIsShortened(t *testing.T) {
	file := filepath.Join(t.TempDir(), "interval")
	for before, want := range map[string]string{"3000\n": "100", "500\n": "500\n", "3001\n": "3001\n"} {
		check(t, os.WriteFile(file, []byte(before), 0o600))
		check(t, shortenWritebackInterval(file))
		if got, err := os.ReadFile(file); err != nil || string(got) != want {
			t.Errorf("%q became %q, want %q: %v", before, got, want, err)
		}
	}
}
