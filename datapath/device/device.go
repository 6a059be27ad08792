package device

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Sentinels of this package; each wraps the errno that it stands for.
var (
	// ErrNotBlock means that the path is not a block device.
	ErrNotBlock = error(&errnoError{"not a block device", unix.ENOTBLK})
	// ErrInUse means that something else on this node uses the device.
	ErrInUse = error(&errnoError{"device is in use", unix.EBUSY})
	// ErrNotEmpty means that the device holds data that would be lost.
	ErrNotEmpty = error(&errnoError{"device holds something", unix.EEXIST})
)

// Device is an open back-end LUN. Its exported fields do not change.
//
// It is normally open read-only, because a kernel that protects mounted devices
// (bdev_allow_write_mounted=0) refuses to mount one that is open for writing. It is open for
// writing only between Writer, which WriteAt calls too, and StopWriting.
type Device struct {
	Path          string // as it was opened, symbolic links resolved
	Major, Minor  uint32
	LogicalBlock  int // the unit of direct I/O, bytes
	PhysicalBlock int // the unit that the device writes without reading, bytes
	ReadOnly      bool
	WWID          string // the LUN's identity, the same on every node and path
	WWIDSource    string // where WWID was found, in words

	file *os.File // for reading
	sys  string   // its folder in sysfs

	mu        sync.Mutex         // guards what follows
	openHook  func(fd int) error // see OnOpen
	writeFile *os.File           // of WriteAt and Discard; nil while nothing is written
}

// Open opens the block device at path for direct I/O. The device may be read-only.
func Open(path string) (*Device, error) {
	resolved, err := filepath.EvalSymlinks(path)
	if err != nil {
		return nil, fmt.Errorf("device %s: %w", path, err)
	}
	f, err := openDirect(resolved, unix.O_RDONLY)
	if err != nil {
		return nil, fmt.Errorf("device %s: %w", path, err)
	}
	d := &Device{Path: resolved, file: f}
	if err := d.describe(); err != nil {
		return nil, errors.Join(fmt.Errorf("device %s: %w", path, err), f.Close())
	}
	return d, nil
}

// openDirect opens a block device without O_NONBLOCK, which os.OpenFile would set. It refuses other
// files. access is O_RDONLY or O_RDWR.
func openDirect(path string, access int) (*os.File, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return nil, err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFBLK {
		return nil, fmt.Errorf("%w: give a disk, a partition or a loop device", ErrNotBlock)
	}
	fd, err := unix.Open(path, access|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), path), nil
}

// OnOpen calls fn for each descriptor that is open now, and for each later one before its first
// use. fn can take a file lock, whose release then shows that no I/O is in flight.
func (d *Device) OnOpen(fn func(fd int) error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	err := fn(d.Fd())
	if d.writeFile != nil {
		err = errors.Join(err, fn(int(d.writeFile.Fd())))
	}
	if err == nil {
		d.openHook = fn
	}
	return err
}

// Writer returns a descriptor for direct reads and writes, valid until StopWriting. It fails with
// ErrInUse if the device is mounted here and the kernel protects mounted devices.
func (d *Device) Writer() (*os.File, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.writeFile != nil {
		return d.writeFile, nil
	}
	f, err := openDirect(d.Path, unix.O_RDWR)
	if errors.Is(err, unix.EBUSY) || errors.Is(err, unix.EPERM) {
		err = fmt.Errorf("%w: %w", ErrInUse, err)
	}
	if err == nil && d.openHook != nil {
		if err = d.openHook(int(f.Fd())); err != nil {
			err = errors.Join(err, f.Close())
		}
	}
	if err != nil {
		return nil, fmt.Errorf("open %s for writing: %w", d.Path, err)
	}
	d.writeFile = f
	return f, nil
}

// StopWriting closes the Writer, so that every kernel can mount the device. The Writer must no
// longer be in use.
func (d *Device) StopWriting() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	f := d.writeFile
	if d.writeFile = nil; f == nil {
		return nil
	}
	return f.Close()
}

func (d *Device) describe() error {
	var st unix.Stat_t
	if err := unix.Fstat(d.Fd(), &st); err != nil {
		return err
	}
	d.Major, d.Minor = unix.Major(st.Rdev), unix.Minor(st.Rdev)
	d.sys = fmt.Sprintf("/sys/dev/block/%d:%d", d.Major, d.Minor)
	if _, err := d.Size(); err != nil {
		return err
	}
	var err error
	if d.LogicalBlock, err = unix.IoctlGetInt(d.Fd(), unix.BLKSSZGET); err != nil {
		return fmt.Errorf("logical block size: %w", err)
	}
	physical, err := unix.IoctlGetUint32(d.Fd(), unix.BLKPBSZGET)
	if err != nil {
		return fmt.Errorf("physical block size: %w", err)
	}
	readOnly, err := unix.IoctlGetUint32(d.Fd(), unix.BLKROGET)
	if err != nil {
		return fmt.Errorf("read-only flag: %w", err)
	}
	d.PhysicalBlock, d.ReadOnly = int(physical), readOnly != 0
	d.WWID, d.WWIDSource = identify(d.sys)
	return nil
}

// Fd returns the descriptor for direct reads, valid until Close.
func (d *Device) Fd() int { return int(d.file.Fd()) }

// Size returns the device's current size in bytes.
func (d *Device) Size() (int64, error) {
	var n uint64
	if err := ioctl(d.Fd(), unix.BLKGETSIZE64, unsafe.Pointer(&n)); err != nil {
		return 0, fmt.Errorf("size of %s: %w", d.Path, err)
	}
	return int64(n), nil
}

// ReadAt reads into p, which must be aligned for direct I/O.
func (d *Device) ReadAt(p []byte, off int64) (int, error) { return d.file.ReadAt(p, off) }

// WriteAt writes p, which must be aligned for direct I/O.
func (d *Device) WriteAt(p []byte, off int64) (int, error) {
	f, err := d.Writer()
	if err != nil {
		return 0, err
	}
	return f.WriteAt(p, off)
}

// Sync flushes the device's write cache.
func (d *Device) Sync() error { return d.file.Sync() }

// Discard discards n bytes at off. Their content afterwards depends on the device.
func (d *Device) Discard(off, n int64) error {
	f, err := d.Writer()
	if err != nil {
		return err
	}
	r := [2]uint64{uint64(off), uint64(n)}
	if err := ioctl(int(f.Fd()), unix.BLKDISCARD, unsafe.Pointer(&r)); err != nil {
		return fmt.Errorf("discard %d bytes at %d of %s: %w", n, off, d.Path, err)
	}
	return nil
}

// Close closes the descriptors.
func (d *Device) Close() error { return errors.Join(d.StopWriting(), d.file.Close()) }

// exclusivePoll is the polling interval of WaitUnused.
const exclusivePoll = 2 * time.Millisecond

// WaitUnused waits until the device is neither mounted nor claimed on this node, which can take
// seconds after an unmount has returned. It fails with ErrInUse if ctx ends first.
func (d *Device) WaitUnused(ctx context.Context) error {
	tick := time.NewTicker(exclusivePoll)
	defer tick.Stop()
	for {
		err := d.checkUnclaimed()
		if !errors.Is(err, unix.EBUSY) {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("device %s: %w: %w", d.Path, ErrInUse, ctx.Err())
		}
	}
}

// checkUnclaimed returns EBUSY while the device is mounted or claimed. A disk that has lost its
// connection refuses the open with ENXIO, but only after the kernel has found it unclaimed; one
// that was deleted takes no I/O from any mount.
func (d *Device) checkUnclaimed() error {
	err := tryClaim(d.Path)
	if errors.Is(err, unix.ENXIO) || err != nil && d.Removed() {
		return nil
	}
	return err
}

// claimPatience is how long a closed claim may persist. A child process that was forked while the claim was open holds
// it until it executes its program.
const claimPatience = time.Second

// Claim opens the device exclusively. It cannot be mounted until the file is closed.
func (d *Device) Claim() (*os.File, error) {
	for deadline := time.Now().Add(claimPatience); ; time.Sleep(exclusivePoll) {
		f, err := openExclusive(d.Path)
		if !errors.Is(err, unix.EBUSY) || time.Now().After(deadline) {
			return f, err
		}
	}
}

// openExclusive opens path with O_EXCL. It opens read-only, because closing a device that was open
// for writing makes udev probe it.
func openExclusive(path string) (*os.File, error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_EXCL|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("claim %s: %w", path, err)
	}
	return os.NewFile(uintptr(fd), path), nil
}

// tryClaim opens path exclusively and closes it again.
func tryClaim(path string) error {
	f, err := openExclusive(path)
	if err != nil {
		return err
	}
	return f.Close()
}

func ioctl(fd int, req uint, arg unsafe.Pointer) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), uintptr(req), uintptr(arg)); errno != 0 {
		return errno
	}
	return nil
}
