package filesystem

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/protocol"
)

// Type is a file system that a volume can have.
type Type string

// File systems of volumes.
const (
	XFS  Type = "xfs"
	Ext4 Type = "ext4"
)

// Mount is a detached mount, reachable only through its descriptors. Paths are relative to its
// root. Its methods block and are safe for concurrent use.
type Mount struct {
	dev   *device.Device
	size  atomic.Int64 // of the file system on dev
	fs    Type
	tree  *os.File // the mount; O_PATH
	root  *os.File // its root folder
	block int64    // the file system's block size
	id    uint64   // the kernel's mount ID

	alwaysCopies bool
	logOrigin    string // before this mount; see LogDiscarded

	closeMu sync.Mutex // orders close and Shutdown
	closed  bool
	down    atomic.Bool // Shutdown has succeeded

	flaggedMu sync.Mutex
	flagged   map[protocol.ImageID]struct{} // see RecordReflinkFlag

	reflinkMu    sync.Mutex // guards the answer of ProbeReflink
	reflinkKnown bool
	reflinkErr   error

	reserveMu sync.RWMutex // exclusive while blocks of the reserve pool are free

	trashFilled func()       // see UseTrash; may be nil
	trashMu     sync.RWMutex // shared from a link into the trash until the file's removal
	sweepMu     sync.Mutex   // held by SweepTrash

	awaitMap func(context.Context, *os.File) error // see UseTrash

	seals SealKeeper // see UseSeals; may be nil

	hook atomic.Pointer[func(step string)] // see OnCrashPoint
}

// Open mounts the file system on dev. It refuses a device that is in use (device.ErrInUse), has
// neither XFS nor ext4 (ErrNoVolume), has no internal journal (ErrUnsupported) or has shrunk
// (ErrShrunk). twin allows an XFS whose UUID is already mounted on this kernel.
func Open(dev *device.Device, twin bool) (*Mount, error) {
	if err := dev.InUse(); err != nil {
		return nil, err
	}
	fs, err := detectType(dev)
	if err != nil {
		return nil, err
	}
	if err := checkSuperblock(dev, fs); err != nil {
		return nil, err
	}
	end, err := checkFits(dev, fs)
	if err != nil {
		return nil, err
	}
	origin, err := readLogOrigin(dev)
	if err != nil {
		return nil, err
	}
	m, err := mountDetached(dev, fs, twin)
	if err != nil {
		return nil, err
	}
	m.logOrigin = origin
	m.alwaysCopies = fs == XFS && alwaysCOW()
	m.size.Store(end)
	_ = m.refreshSize() // the log may have held a growth; a failing device shows at the next call
	return m, nil
}

// fsconfigCreateExcl is FSCONFIG_CMD_CREATE_EXCL (kernel 6.6): fails when the file system is
// mounted already instead of sharing it.
const fsconfigCreateExcl = 8

// mountDetached mounts the device's file system so that no path leads to it.
func mountDetached(dev *device.Device, fs Type, twin bool) (*Mount, error) {
	if err := errors.Join(dev.StopWriting(), dropDeviceCache(dev)); err != nil {
		return nil, err
	}
	return mountDevice(dev, fs, twin)
}

func mountDevice(dev *device.Device, fs Type, twin bool) (*Mount, error) {
	tree, err := mountWith(dev, fs, func(ctxFd int) error { return setOptions(ctxFd, fs, twin) })
	if err != nil {
		return nil, err
	}
	return newMount(dev, fs, tree)
}

// mountWith returns a detached mount with the options that configure sets.
func mountWith(dev *device.Device, fs Type, configure func(ctxFd int) error) (*os.File, error) {
	ctxFd, err := unix.Fsopen(string(fs), unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("mount %s: kernel has no %s: %w", dev.Path, fs, err)
	}
	defer func() { _ = unix.Close(ctxFd) }()
	err = unix.FsconfigSetString(ctxFd, "source", dev.Path)
	if err == nil {
		err = configure(ctxFd)
	}
	if err == nil {
		err = createSuperblock(ctxFd)
	}
	if err != nil {
		return nil, fmt.Errorf("mount %s as %s: %w%s", dev.Path, fs, err, kernelMessages(ctxFd))
	}
	const attrs = unix.MOUNT_ATTR_NODEV | unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NOEXEC | unix.MOUNT_ATTR_NOATIME
	fd, err := unix.Fsmount(ctxFd, unix.FSMOUNT_CLOEXEC, attrs)
	if err != nil {
		return nil, fmt.Errorf("mount %s as %s: %w", dev.Path, fs, err)
	}
	return os.NewFile(uintptr(fd), dev.Path), nil
}

func createSuperblock(ctxFd int) error {
	_, _, errno := unix.Syscall6(unix.SYS_FSCONFIG, uintptr(ctxFd), fsconfigCreateExcl, 0, 0, 0, 0)
	switch errno {
	case 0:
		return nil
	case unix.EOPNOTSUPP: // an older kernel; other failures leave ctxFd unusable
		return unix.FsconfigCreate(ctxFd)
	}
	return errno
}

// kernelMessages returns the file system's messages about a failed mount, without their prefix "e
// ".
func kernelMessages(ctxFd int) string {
	buf := make([]byte, 4096)
	var words strings.Builder
	for range 16 {
		n, err := unix.Read(ctxFd, buf)
		if err != nil || n <= 2 {
			break
		}
		words.WriteString("; " + strings.TrimSpace(string(buf[2:n])))
	}
	return words.String()
}

func newMount(dev *device.Device, fs Type, tree *os.File) (*Mount, error) {
	m := &Mount{dev: dev, fs: fs, tree: tree, flagged: map[protocol.ImageID]struct{}{}}
	id, err := mountID(int(tree.Fd()))
	if err != nil {
		return nil, errors.Join(err, tree.Close())
	}
	m.id = id
	root, err := m.Open(".", unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, errors.Join(err, tree.Close())
	}
	m.root = root
	var st unix.Statfs_t
	if err := unix.Fstatfs(int(root.Fd()), &st); err != nil {
		return nil, errors.Join(err, m.close())
	}
	if st.Flags&unix.ST_RDONLY != 0 {
		return nil, errors.Join(fmt.Errorf("the file system is marked read-only: %w: make it writable first", ErrUnsupported), m.close())
	}
	m.block = st.Bsize
	return m, nil
}

// Type returns the type of the file system.
func (m *Mount) Type() Type { return m.fs }

// BlockSize returns the file system's allocation unit in bytes.
func (m *Mount) BlockSize() int64 { return m.block }

// Size returns how many bytes of the device the file system covers.
func (m *Mount) Size() int64 { return m.size.Load() }

// Root returns the open root folder. The Mount owns it.
func (m *Mount) Root() *os.File { return m.root }

// Space returns the size and the free space in bytes.
func (m *Mount) Space() (size, free int64, err error) {
	var st unix.Statfs_t
	if err := unix.Fstatfs(int(m.root.Fd()), &st); err != nil {
		return 0, 0, err
	}
	return int64(st.Blocks) * st.Bsize, int64(st.Bavail) * st.Bsize, nil
}

// goingDown is XFS_IOC_GOINGDOWN, which is EXT4_IOC_SHUTDOWN too; noLogFlush lets nothing more
// reach the device.
const (
	goingDown  = 0x8004587d
	noLogFlush = 2
)

// Shutdown stops the file system at once: nothing more is written, not even the log. It does
// nothing after Unmount, when the descriptor's number may have been reused.
func (m *Mount) Shutdown() error {
	m.closeMu.Lock()
	defer m.closeMu.Unlock()
	if m.closed {
		return nil
	}
	flags := uint32(noLogFlush)
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, m.root.Fd(), goingDown, uintptr(unsafe.Pointer(&flags)))
	if errno != 0 {
		return fmt.Errorf("shut the file system down: %w", errno)
	}
	m.down.Store(true)
	return nil
}

// MayWrite reports whether the file system may still begin a write to the device. Only an XFS that Shutdown has
// stopped cannot; see Unmount.
func (m *Mount) MayWrite() bool { return m.fs != XFS || !m.down.Load() }

func (m *Mount) close() error {
	m.closeMu.Lock()
	defer m.closeMu.Unlock()
	m.closed = true
	var err error
	if m.root != nil {
		err = m.root.Close()
	}
	return errors.Join(err, m.tree.Close())
}

// unmountWait bounds how long Unmount waits for the kernel to release the device.
const unmountWait = 30 * time.Second

// Unmount closes the mount, after a sync unless failed is set, and waits until the kernel has
// released the device. After a shutdown XFS writes nothing back, but ext4 still writes committed
// metadata. So the next coordinator must wait for Unmount or fence this node. After
// any error but ErrUnclean the mount may remain.
func (m *Mount) Unmount(ctx context.Context, failed bool) error {
	var err error
	if !failed {
		err = m.Sync()
	}
	err = errors.Join(err, m.close())
	ctx, cancel := context.WithTimeout(ctx, unmountWait)
	defer cancel()
	if inUse := m.dev.WaitUnused(ctx); inUse != nil || err == nil {
		return errors.Join(err, inUse)
	}
	return fmt.Errorf("%w: %w", ErrUnclean, err)
}

// safeOptions override a superblock's defaults. Flushes must reach the device, and data must bypass
// the journal, which would later write it again over what holders have written.
var safeOptions = map[Type][][2]string{
	Ext4: {{"barrier", ""}, {"data", "ordered"}},
}

// twinOptions allow a mount while this kernel has the same UUID mounted. ext4 does not check that.
var twinOptions = map[Type][][2]string{
	XFS: {{"nouuid", ""}},
}

// setOptions sets safeOptions on a file system context, and twinOptions if twin is true.
func setOptions(ctxFd int, fs Type, twin bool) error {
	options := safeOptions[fs]
	if twin {
		options = append(slices.Clip(options), twinOptions[fs]...)
	}
	for _, o := range options {
		err := unix.FsconfigSetString(ctxFd, o[0], o[1])
		if o[1] == "" {
			err = unix.FsconfigSetFlag(ctxFd, o[0])
		}
		if err != nil {
			return fmt.Errorf("option %s: %w", o[0], err)
		}
	}
	return nil
}

// FreeBytes returns the free space, or 0 if it is unknown.
func (m *Mount) FreeBytes() int64 {
	_, free, err := m.Space()
	if err != nil {
		return 0
	}
	return free
}

// PageSize returns the unit in which the page cache reads and writes.
func (m *Mount) PageSize() int64 { return max(m.block, int64(os.Getpagesize())) }
