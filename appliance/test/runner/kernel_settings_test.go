package main

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestXFSIntervalIsRestored(t *testing.T) {
	file := filepath.Join(t.TempDir(), "interval")
	restoreDefault := saveXFSInterval(file)
	if err := errors.Join(restoreDefault(), os.WriteFile(file, []byte("500\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
	for want, restore := range map[string]func() error{"3000\n": restoreDefault, "500\n": saveXFSInterval(file)} {
		if err := errors.Join(os.WriteFile(file, []byte("100\n"), 0o600), restore()); err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(file); err != nil || string(got) != want {
			t.Errorf("the interval is %q, want %q: %v", got, want, err)
		}
	}
}
