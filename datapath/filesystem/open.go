package filesystem

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"runtime"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// Open opens path beneath the root. It follows no symbolic link, ".." or other mount, like
// openat2(2) with RESOLVE_BENEATH, _NO_SYMLINKS and _NO_XDEV, which systemd's RestrictSUIDSGID=
// forbids. Each component is looked up in an open folder, so a concurrent rename cannot lead
// elsewhere.
func (m *Mount) Open(path string, flags uint64, mode uint64) (*os.File, error) {
	at := int(m.tree.Fd())
	dir, last := -1, path
	defer func() {
		if dir >= 0 {
			_ = unix.Close(dir)
		}
	}()
	for {
		part, rest, more := strings.Cut(last, "/")
		if part == "" || part == ".." {
			return nil, unix.EXDEV
		}
		if !more {
			break
		}
		next, err := m.openComponent(at, part, unix.O_PATH|unix.O_DIRECTORY, 0)
		if err != nil {
			return nil, err
		}
		if dir >= 0 {
			_ = unix.Close(dir)
		}
		at, dir, last = next, next, rest
	}
	fd, err := m.openComponent(at, last, int(flags), uint32(mode))
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), path), nil
}

// openComponent opens one name in the folder at, and refuses it if it is on another mount.
func (m *Mount) openComponent(at int, part string, flags int, mode uint32) (int, error) {
	for {
		fd, err := unix.Openat(at, part, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, mode)
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case errors.Is(err, unix.ENOTDIR) && isLink(at, part):
			return -1, unix.ELOOP // O_DIRECTORY hides it
		case err != nil:
			return -1, err
		}
		id, err := mountID(fd)
		if err == nil && id != m.id {
			err = unix.EXDEV
		}
		if err != nil {
			return -1, errors.Join(err, unix.Close(fd))
		}
		return fd, nil
	}
}

func isLink(at int, part string) bool {
	var st unix.Stat_t
	err := unix.Fstatat(at, part, &st, unix.AT_SYMLINK_NOFOLLOW)
	return err == nil && st.Mode&unix.S_IFMT == unix.S_IFLNK
}

// mountID returns the ID of the mount that holds fd's file (Linux 5.8).
func mountID(fd int) (uint64, error) {
	var st unix.Statx_t
	if err := unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_MNT_ID, &st); err != nil {
		return 0, fmt.Errorf("statx: %w", err)
	}
	return st.Mnt_id, nil
}

// OpenImage opens an image's file for direct I/O. An image is a regular file that holds its content
// in plain blocks.
func (m *Mount) OpenImage(p string) (*os.File, protocol.Stat, error) {
	if err := CheckPathOrRecovered(p); err != nil {
		return nil, protocol.Stat{}, err
	}
	return m.OpenFile(p, unix.O_RDWR)
}

// OpenFile is like OpenImage but also accepts reserved paths. access is O_RDONLY or O_RDWR.
func (m *Mount) OpenFile(p string, access uint64) (*os.File, protocol.Stat, error) {
	var st protocol.Stat
	if err := m.checkFile(p); err != nil {
		return nil, st, err
	}
	f, err := m.Open(p, access|unix.O_DIRECT|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, st, err
	}
	st, err = StatAt(int(f.Fd()), "", p)
	if err = errors.Join(err, m.checkPlacement(f)); err != nil {
		return nil, st, errors.Join(err, f.Close())
	}
	return f, st, nil
}

// checkFile examines the entry at p before it is opened: opening some files has side effects, or
// fails with an unclear error.
func (m *Mount) checkFile(p string) error {
	return m.WithFile(p, unix.O_PATH|unix.O_NOFOLLOW, checkAttributes)
}

// Query calls query with the entry at p, which is open with those flags meanwhile.
func (m *Mount) Query[T any](p string, flags uint64, query func(*os.File) (T, error)) (result T, err error) {
	f, err := m.Open(p, flags, 0)
	if err != nil {
		return result, err
	}
	defer func() { _ = f.Close() }()
	return query(f)
}

// WithFile is Query for a function without a result.
func (m *Mount) WithFile(p string, flags uint64, use func(*os.File) error) error {
	_, err := m.Query(p, flags, func(f *os.File) (struct{}, error) { return struct{}{}, use(f) })
	return err
}

// OpenEntry opens the entry at p, of any type, with O_PATH.
func (m *Mount) OpenEntry(p string) (*os.File, error) {
	if err := CheckPathOrRoot(p); err != nil && !IsRecovered(p) {
		return nil, err
	}
	return m.Open(cmp.Or(p, "."), unix.O_PATH|unix.O_NOFOLLOW, 0)
}

// OpenDir opens the folder at p; "" is the root.
func (m *Mount) OpenDir(p string) (*os.File, error) {
	return m.Open(cmp.Or(p, "."), unix.O_RDONLY|unix.O_DIRECTORY, 0)
}

// OpenParent opens the folder that contains p. With mkdir it creates missing folders.
func (m *Mount) OpenParent(p string, mkdir bool) (*os.File, error) {
	dir := path.Dir(p)
	if mkdir && dir != "." {
		if err := m.MkdirAll(dir); err != nil {
			return nil, err
		}
	}
	return m.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY, 0)
}

// ProcPath returns a path to an open file, even a symbolic link, for system calls that take no
// descriptor.
func ProcPath(f *os.File) string { return fmt.Sprintf("/proc/self/fd/%d", f.Fd()) }

// struct xfs_fsop_handlereq of xfs_fs.h, and its ioctls.
type handleRequest struct {
	fd        uint32
	path      uintptr
	flags     uint32
	in        uintptr
	inLen     uint32
	out       uintptr
	outLength uintptr
}

const (
	iocFdToHandle   = 0xc038586a
	iocOpenByHandle = 0xc038586b
	maxHandle       = 64
)

// KeepModTime calls write, which writes to f, and leaves the modification time as it was. f must come from Reopen, which
// suffices on XFS. On ext4 the time is set back, so a write by others at that moment does not change it either.
func (m *Mount) KeepModTime(f *os.File, write func() error) error {
	if m.fs == XFS {
		return write()
	}
	before, err := f.Stat()
	if err != nil {
		return err
	}
	earliest := time.Now().Add(-time.Second) // the kernel's clock for files is coarse
	err = write()
	after, statErr := f.Stat()
	if statErr != nil || after.ModTime().Before(earliest) || after.ModTime().After(time.Now()) { // a program has set it
		return errors.Join(err, statErr)
	}
	times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, unix.NsecToTimespec(before.ModTime().UnixNano())}
	return errors.Join(err, unix.UtimesNanoAt(unix.AT_FDCWD, ProcPath(f), times, 0))
}

// Reopen opens f again with other flags. On XFS it opens by handle, because writes through such a
// descriptor do not update the file's times. That update is a transaction, for which the kernel
// would hand the write to a worker thread.
func (m *Mount) Reopen(f *os.File, flags int) (*os.File, error) {
	if m.fs != XFS {
		return os.OpenFile(ProcPath(f), flags, 0)
	}
	var handle [maxHandle]byte
	length := uint32(len(handle))
	req := handleRequest{fd: uint32(f.Fd()), out: uintptr(unsafe.Pointer(&handle)), outLength: uintptr(unsafe.Pointer(&length))}
	var pins runtime.Pinner // req has addresses as numbers
	defer pins.Unpin()
	pins.Pin(&handle)
	pins.Pin(&length)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, m.root.Fd(), iocFdToHandle, uintptr(unsafe.Pointer(&req))); errno != 0 {
		return nil, fmt.Errorf("handle of the file: %w", errno)
	}
	req = handleRequest{flags: uint32(flags), in: uintptr(unsafe.Pointer(&handle)), inLen: length}
	syscall.ForkLock.RLock() // XFS ignores O_CLOEXEC, and a child would keep the volume mounted
	fd, _, errno := unix.Syscall(unix.SYS_IOCTL, m.root.Fd(), iocOpenByHandle, uintptr(unsafe.Pointer(&req)))
	if errno == 0 {
		unix.CloseOnExec(int(fd))
	}
	syscall.ForkLock.RUnlock()
	if errno != 0 {
		return nil, fmt.Errorf("open by handle: %w", errno)
	}
	return os.NewFile(fd, f.Name()), nil
}
