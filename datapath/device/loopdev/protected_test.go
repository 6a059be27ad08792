package loopdev

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// TestProtectedMounts shows what Linux 6.8 and later refuse with bdev_allow_write_mounted=0, or
// when built without CONFIG_BLK_DEV_WRITE_MOUNTED.
//
// Opening a mounted device for writing fails with EBUSY for every user, even if the mount is
// read-only. Opening it for reading works. Mounting a device that is open for writing (mount(2),
// FSCONFIG_CMD_CREATE) fails with EBUSY too.
//
// The kernel protects the block device, not its data: the protection does not extend to another
// device over the same data or to a loop device's file.
func TestProtectedMounts(t *testing.T) {
	parameters, err := os.ReadFile("/proc/cmdline")
	if err != nil || !strings.Contains(string(parameters), "bdev_allow_write_mounted=0") {
		t.Skip("needs a kernel that runs with bdev_allow_write_mounted=0: make suite NAME=san")
	}
	for _, kind := range []string{"xfs", "ext4"} {
		t.Run(kind, func(t *testing.T) { protected(t, kind) })
	}
}

func protected(t *testing.T, kind string) {
	s, paths := sanOf(t, 300<<20, 2)
	own, other := paths[0].Path, paths[1].Path
	if out, err := exec.Command("mkfs."+kind, "-q", own).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	writer := opens(t, own, unix.O_RDWR, nil)
	if root, err := MountAs(own, kind); !errors.Is(err, unix.EBUSY) {
		t.Errorf("mount of a device that is open for writing: %v, %v", root, err)
	}
	_ = writer.Close()
	reader := opens(t, own, unix.O_RDONLY, nil)
	defer reader.Close()
	root, err := MountAs(own, kind)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()

	opens(t, own, unix.O_RDWR, unix.EBUSY)
	opens(t, own, unix.O_WRONLY|unix.O_DIRECT, unix.EBUSY)
	_ = opens(t, own, unix.O_RDONLY|unix.O_DIRECT, nil).Close()
	_ = opens(t, other, unix.O_RDWR|unix.O_DIRECT, nil).Close()
	_ = opens(t, s.File, unix.O_RDWR, nil).Close()
}

func opens(t *testing.T, path string, flags int, want error) *os.File {
	t.Helper()
	f, err := os.OpenFile(path, flags, 0)
	if !errors.Is(err, want) {
		t.Fatalf("open %s with flags %#x: %v, not %v", path, flags, err, want)
	}
	return f
}
