package filesystem

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/faultdisk"
)

func TestMediumErrorIsNoAbsentAttribute(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root: mounts")
	}
	for _, listErr := range []syscall.Errno{0, syscall.ENODATA} {
		dir := faultdisk.BadAttribute(t, listErr)
		fd, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
		check(t, err)
		f := os.NewFile(uintptr(fd), dir)
		_, readErr := GetXattr(f, "user.a", nil)
		failures := map[string]error{"read": readErr, "remove": RemoveXattr(f, "user.a")}
		if listErr != 0 {
			_, failures["list"] = ListXattrs(f, make([]byte, 64))
		}
		for call, err := range failures {
			if errors.Is(err, unix.ENODATA) || !errors.Is(err, unix.EIO) {
				t.Errorf("%s, while the list returns %d: %v", call, listErr, err)
			}
		}
		check(t, f.Close())
	}
}

// The names exceed first the usual buffer, and then what Linux can list.
func TestAttributesAmongManyNames(t *testing.T) {
	_, f := newImageFile(t, XFS)
	check(t, unix.Fsetxattr(int(f.Fd()), "user.a", []byte("1"), 0))
	for i := range 300 {
		if i%100 == 0 || i == 299 {
			if n, err := GetXattr(f, "user.a", nil); n != 1 || err != nil {
				t.Fatalf("beside %d names: %d bytes, %v", i, n, err)
			}
			if _, err := GetXattr(f, "user.b", nil); !errors.Is(err, unix.ENODATA) {
				t.Fatalf("an absent attribute beside %d names: %v", i, err)
			}
		}
		check(t, unix.Fsetxattr(int(f.Fd()), fmt.Sprint("user.", strings.Repeat("x", 240), i), nil, 0))
	}
	check(t, RemoveXattr(f, "user.a"))
	if err := RemoveXattr(f, "user.a"); !errors.Is(err, unix.ENODATA) {
		t.Errorf("a second removal: %v", err)
	}
}
