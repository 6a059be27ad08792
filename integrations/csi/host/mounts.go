package host

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// IsMountPoint reports whether something is mounted at path, even a file system that has failed.
func IsMountPoint(path string) bool {
	var st unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, path, 0, 0, &st); err != nil {
		return errors.Is(err, unix.EIO)
	}
	return st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

// IsAt reports whether the device or its file system is mounted at path.
func (d Device) IsAt(path string) bool {
	var node, st unix.Stat_t
	if !IsMountPoint(path) || unix.Stat(d.Path(), &node) != nil || unix.Stat(path, &st) != nil {
		return false
	}
	return st.Dev == node.Rdev || st.Mode&unix.S_IFMT == unix.S_IFBLK && st.Rdev == node.Rdev
}

// BindFolder creates the folder target and mounts source there.
func BindFolder(source, target string, readOnly bool) error {
	if err := os.MkdirAll(target, 0o750); err != nil {
		return err
	}
	return bind(source, target, readOnly)
}

// Bind creates the file target and mounts the device's node there. readOnly applies to all users of
// the device, because a read-only mount does not prevent writes to a device.
func (d Device) Bind(target string, readOnly bool) error {
	f, err := os.Open(d.Path())
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	protected := 0
	if readOnly {
		protected = 1
	}
	if err := unix.IoctlSetPointerInt(int(f.Fd()), unix.BLKROSET, protected); err != nil {
		return fmt.Errorf("set the write protection of %s: %w", d, err)
	}
	if err := unix.Mknod(target, unix.S_IFREG|0o600, 0); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("create %s: %w", target, err)
	}
	return bind(d.Path(), target, false)
}

// bind sets the read-only flag before it attaches the mount. A later remount would not propagate
// from the driver's container to the machine.
func bind(source, target string, readOnly bool) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return fmt.Errorf("bind %s: %w", source, err)
	}
	defer func() { _ = unix.Close(tree) }()
	if readOnly {
		err = unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
	}
	if err == nil {
		err = unix.MoveMount(tree, "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH)
	}
	if err != nil {
		return fmt.Errorf("bind %s at %s: %w", source, target, err)
	}
	return nil
}

// CheckKernel fails if the kernel lacks the mount calls that this package uses.
func CheckKernel() error {
	if errors.Is(unix.MountSetattr(-1, "", 0, &unix.MountAttr{}), unix.ENOSYS) {
		return errors.New("a node needs Linux 5.12 or newer")
	}
	return nil
}

// Unmount removes the mount at path, if there is one.
func Unmount(path string) error {
	err := unix.Unmount(path, unix.UMOUNT_NOFOLLOW)
	if err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("unmount %s: %w", path, err)
	}
	return nil
}

// RemoveMountPoint unmounts path and removes it. That also drops the private copies of the mount that
// containers have made since, which would keep its device busy.
func RemoveMountPoint(path string) error {
	if err := Unmount(path); err != nil {
		return err
	}
	if err := os.Remove(path); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}
