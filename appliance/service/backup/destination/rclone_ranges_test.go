package destination

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

func TestRcloneRanges(t *testing.T) {
	rclone, err := exec.LookPath("rclone")
	if err != nil {
		t.Skip("needs rclone: make suite NAME=backup runs it")
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const name = "V-0123456789abcdef/file"
	dir, bin, data := t.TempDir(), t.TempDir(), make([]byte, 20*minRange+512)
	rand.NewChaCha8([32]byte{}).Read(data)
	check(os.Mkdir(filepath.Dir(filepath.Join(dir, name)), 0o700))
	check(os.WriteFile(filepath.Join(dir, name), data, 0o600))
	// The wrapper counts the ranges, and cuts off the second.
	script := "#!/bin/sh\n[ $1 = cat ] || exec " + rclone + " \"$@\"\nprintf x >>" + bin + "/count\n" +
		"[ $(cat " + bin + "/count) = xx ] || exec " + rclone + " \"$@\"\n" + rclone + " \"$@\" | head -c 1500000\n"
	check(os.WriteFile(bin+"/rclone", []byte(script), 0o700))
	check(os.WriteFile(bin+"/env", nil, 0o600))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	ranges := func() int { count, _ := os.ReadFile(bin + "/count"); return len(count) }

	options := Options{Location: "rclone:" + dir, EnvFile: bin + "/env", Home: bin, Timeout: time.Minute}
	s, err := Open(t.Context(), options)
	check(err)
	defer s.Close()
	_, err = s.List(t.Context())
	check(err)
	in, err := OpenRandom(t.Context(), s, name)
	check(err)
	p := make([]byte, ReadAhead(s))
	for off := 0; off < len(data); off += len(p) {
		n, err := in.ReadAt(p, int64(off))
		if short := n < len(p); err != nil && !short || short && !errors.Is(err, io.EOF) ||
			!bytes.Equal(p[:n], data[off:min(len(data), off+len(p))]) {
			t.Fatalf("%d bytes at %d: %v", n, off, err)
		}
	}
	if ranges() != 5 { // 1 and 4 MiB; after the failure 1, 4 and 16 MiB
		t.Errorf("a sequential read took %d ranges", ranges())
	}

	check(os.Truncate(filepath.Join(dir, name), 512))
	before := ranges()
	if _, err := in.ReadAt(p, 0); !Inconclusive(err) || ranges() != before+rangeAttempts {
		t.Errorf("after %d attempts: %v", ranges()-before, err)
	}
}
