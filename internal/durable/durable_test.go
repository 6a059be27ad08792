package durable

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

func TestReplaceFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state")
	for content, mode := range map[string]fs.FileMode{"a longer text": Private, "short": 0o644} {
		if err := ReplaceFile(path, []byte(content), mode); err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(path); err != nil || string(got) != content {
			t.Errorf("content %q, want %q: %v", got, content, err)
		}
		if info, err := os.Stat(path); err != nil || info.Mode() != mode {
			t.Errorf("%v, want the mode %v: %v", info, mode, err)
		}
	}
}

func TestFailedReplacementLeavesNothing(t *testing.T) {
	folder := t.TempDir()
	path := filepath.Join(folder, "state")
	if err := os.Mkdir(path, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := ReplaceFile(path, []byte("secret"), Private); err == nil {
		t.Error("a folder was replaced")
	}
	if left, err := os.ReadDir(folder); err != nil || len(left) != 1 {
		t.Errorf("left: %v, %v", left, err)
	}
}
