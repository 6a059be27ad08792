package destination

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

func TestUnlistedFileIsNotReplacedByItsPart(t *testing.T) {
	if _, err := exec.LookPath("rclone"); err != nil {
		t.Skip("needs rclone: make suite NAME=backup runs it")
	}
	const folder = "V-0123456789abcdef"
	dir, env := t.TempDir(), filepath.Join(t.TempDir(), "env")
	file := filepath.Join(dir, folder, "file")
	write := func(name, text string) {
		_ = os.MkdirAll(filepath.Dir(name), 0o700)
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(env, "")
	write(file+partSuffix, "unfinished")
	options := Options{Location: "rclone:" + dir, EnvFile: env, Home: t.TempDir(), Timeout: time.Minute}
	s, err := Open(t.Context(), options)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if _, err := s.List(t.Context()); err != nil {
		t.Fatal(err)
	}
	write(file, "whole")
	err = s.Claim(t.Context(), folder)
	if got, _ := os.ReadFile(file); err == nil || string(got) != "whole" {
		t.Errorf("the file has %q: %v", got, err)
	}
}
