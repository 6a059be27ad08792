package drbd

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// shortDir returns a folder whose path leaves room for the helper's name.
func shortDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/tmp", "drbd")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func refused(t *testing.T, err error, cause string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), cause) {
		t.Fatalf("got %v, want an error with %q", err, cause)
	}
}

func TestHelperAgreesOnlyWhenTold(t *testing.T) {
	for _, r := range []Resource{{"yes", 901}, {"no", 902}, {"hangs", 903}} {
		known.Store(r, knownLink{})
		defer known.Delete(r)
	}
	asked := make(chan struct{})
	dir := filepath.Join(shortDir(t), "drbd")
	path, stop, err := ListenHelper(dir, func(minor int) bool {
		if minor == 903 {
			close(asked)
			<-t.Context().Done()
		}
		return minor != 902
	})
	must(t, err)
	if info, err := os.Stat(dir); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("the folder: %v, %v", info, err)
	}
	expect := func(want int, args ...string) {
		t.Helper()
		cmd := exec.Command(path, args...)
		cmd.Run()
		if got := cmd.ProcessState.ExitCode(); got != want {
			t.Errorf("%v: exit code %d, want %d", args, got, want)
		}
	}
	expect(4, "fence-peer", "lunar-yes")
	expect(1, "fence-peer", "lunar-no")
	expect(1, "fence-peer", "yes")
	expect(1, "fence-peer")
	expect(0, "before-resync-target", "minor-901")
	go func() {
		<-asked
		stop()
	}()
	expect(1, "fence-peer", "lunar-hangs")
	expect(1, "fence-peer", "lunar-yes")

	_, stopSecond, err := ListenHelper(dir, func(int) bool { return true })
	must(t, err)
	defer stopSecond()
	expect(4, "fence-peer", "lunar-no")
}

func TestHelperPathMustFitTheKernel(t *testing.T) {
	_, _, err := ListenHelper(filepath.Join(shortDir(t), strings.Repeat("x", 50)), nil)
	refused(t, err, "at most 79 bytes")
}
