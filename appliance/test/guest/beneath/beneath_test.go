package main

import (
	"bufio"
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestArchive(t *testing.T) {
	if _, err := exec.LookPath("cpio"); err != nil {
		t.Skip(err)
	}
	var a cpioArchive
	want := map[string]string{"one": "", "three": "abc", "sixteen": strings.Repeat("x", 16)}
	for name, text := range want {
		a.add(name, []byte(text))
	}
	a.add("TRAILER!!!", nil)
	dir := t.TempDir()
	unpack := exec.Command("cpio", "-i", "--quiet")
	unpack.Dir, unpack.Stdin = dir, &a
	if out, err := unpack.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for name, text := range want {
		if got, err := os.ReadFile(filepath.Join(dir, name)); err != nil || string(got) != text {
			t.Errorf("%s holds %q, not %q: %v", name, got, text, err)
		}
	}
}

// scriptCommand builds beneath and returns a command that runs script with the given flags.
func scriptCommand(t *testing.T, script string, flags ...string) *exec.Cmd {
	t.Helper()
	cache := os.Getenv("LUNAR_GUEST")
	if cache == "" {
		t.Skip("it boots machines in software emulation: make suite NAME=guest")
	}
	program := filepath.Join(t.TempDir(), "beneath")
	build := exec.Command("go", "build", "-o", program, ".")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	flags = append(flags, "-kernel", filepath.Join(cache, "kernel"), "-limit", "5m", "sh", "-ec", script, program)
	return exec.Command(program, flags...)
}

// TestRun writes, in a guest, to a device with a mounted file system, which the host may refuse.
func TestRun(t *testing.T) {
	run := scriptCommand(t, `pwd; echo "$FRUIT"; test -e main.go
		truncate -s 64M $TMPDIR/disk
		device=$(losetup --find --show $TMPDIR/disk)
		mkfs.ext4 -q $device
		mount $device /mnt
		dd if=/dev/zero of=$device bs=4k seek=9000 count=1 oflag=direct 2>&1 | tail -1 | cut -d' ' -f1
		exit 7`)
	run.Env = append(os.Environ(), "FRUIT=a pear")
	out, err := run.Output()
	dir, _ := os.Getwd()
	if want := dir + "\na pear\n4096\n"; string(out) != want {
		t.Errorf("printed %q, not %q", out, want)
	}
	if status := run.ProcessState.ExitCode(); status != 7 {
		t.Errorf("status %d, not 7: %v", status, err)
	}
}

// TestShare runs several scripts in one machine; $0 is beneath. Processes that the first script
// leaves behind must be gone.
func TestShare(t *testing.T) {
	run := scriptCommand(t, `echo here
		"$0" sh -c 'sleep 1000 & echo first >$TMPDIR/note'
		! "$0" /does/not/exist
		"$0" sh -c 'cat $TMPDIR/note; pgrep sleep || echo alone; exit 7'`, "-share")
	run.Env = append(os.Environ(), "TMPDIR="+t.TempDir())
	out, err := run.Output()
	if want := "here\nfirst\nalone\n"; string(out) != want {
		t.Errorf("printed %q, not %q", out, want)
	}
	if status := run.ProcessState.ExitCode(); status != 7 {
		t.Errorf("status %d, not 7: %v", status, err)
	}
}

// TestKilled checks that QEMU ends when beneath is killed.
func TestKilled(t *testing.T) {
	run := scriptCommand(t, `echo up; sleep 1000`)
	out, err := run.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := run.Start(); err != nil {
		t.Fatal(err)
	}
	line, _ := bufio.NewReader(out).ReadString('\n')
	machine, err := exec.Command("pgrep", "-P", strconv.Itoa(run.Process.Pid), "qemu").Output()
	_ = run.Process.Kill()
	_ = run.Wait()
	if err != nil || line != "up\n" {
		t.Fatalf("no machine: %q, %v", line, err)
	}
	stat := filepath.Join("/proc", string(bytes.TrimSpace(machine)), "stat")
	for until := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		if _, err := os.Stat(stat); errors.Is(err, unix.ENOENT) {
			return
		}
		if time.Now().After(until) {
			t.Fatalf("the machine lives on: %s", stat)
		}
	}
}
