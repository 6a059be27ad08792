package slot

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestStatusDoesNotTriggerUdev(t *testing.T) {
	s := &System{Dir: t.TempDir(), Cmdline: "lunar.slot=a"}
	path := filepath.Join(s.Dir, "env")
	must(t, os.WriteFile(path, make([]byte, blockOffset+blockSize), 0o600))
	events, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	must(t, err)
	defer unix.Close(events)
	_, err = unix.InotifyAddWatch(events, path, unix.IN_CLOSE_WRITE) // as udev does
	must(t, err)
	if _, err := s.Status(); !errors.Is(err, ErrEnvironment) {
		t.Fatalf("the empty block was not read: %v", err)
	}
	if _, err := unix.Read(events, make([]byte, 4096)); !errors.Is(err, unix.EAGAIN) {
		t.Errorf("the partition was opened for writing: %v", err)
	}
}
