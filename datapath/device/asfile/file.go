// Package asfile presents a device as a file, for programs that would write to the device only
// through its page cache. Their writes to the file reach the device by direct I/O before the call
// returns. None can therefore happen late, even if the program or this process is killed.
//
// The file has no name: it is the root of a detached FUSE mount, which ends with this process. The
// caller passes the descriptor to the program and keeps the device open until Close has returned.
package asfile

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"lunar/datapath/device"
)

const (
	fuseDevice = "/dev/fuse"
	maxIO      = 1 << 20
	fileMode   = unix.S_IFREG | 0o600
)

var knownSupported atomic.Bool

// Supported reports whether Open can work on this machine. Once true it stays true, so that a
// caller gets an error from Open later instead of falling back to the bare device.
func Supported() bool {
	if !knownSupported.Load() {
		conn, tree, err := connect()
		knownSupported.Store(err == nil && errors.Join(unix.Close(conn), tree.Close()) == nil)
	}
	return knownSupported.Load()
}

// File presents a device as a regular file.
type File struct {
	tree   *os.File
	claim  *os.File
	fs     *deviceFS
	served chan struct{} // closed when the FUSE server has ended
}

// Open creates the file and claims the device exclusively until Close.
func Open(dev *device.Device) (*File, error) { return open(dev, nil) }

func open(dev *device.Device, bad map[int64]bool) (f *File, err error) {
	size, err := dev.Size()
	if err != nil {
		return nil, err
	}
	f = &File{fs: newDeviceFS(dev, size), served: make(chan struct{})}
	f.fs.bad = bad
	if f.claim, err = dev.Claim(); err != nil {
		return nil, err
	}
	if err := f.serve(); err != nil {
		return nil, errors.Join(fmt.Errorf("%s as a file: %w", dev.Path, err), f.claim.Close())
	}
	return f, nil
}

// serve starts the FUSE server. It mounts first, because NewServer waits for the kernel's first
// request.
func (f *File) serve() error {
	conn, tree, err := connect()
	if err != nil {
		return err
	}
	f.tree = tree
	server, err := fuse.NewServer(f.fs, fmt.Sprintf("/dev/fd/%d", conn), &fuse.MountOptions{
		MaxWrite: maxIO, DisableSplice: true, DisableXAttrs: true, ExplicitDataCacheControl: true,
		Logger: slog.NewLogLogger(slog.Default().Handler(), slog.LevelDebug), PanicHandler: f.fs.handlePanic,
	})
	if err != nil {
		return errors.Join(err, f.tree.Close())
	}
	go func() {
		defer close(f.served)
		server.Serve()
	}()
	if err := f.refusePolls(); err != nil {
		return errors.Join(err, f.tree.Close())
	}
	return nil
}

// refusePolls makes the kernel learn now that the file cannot be polled. Otherwise it would ask
// when this process opens the file, in a call during which the Go runtime may not run the server.
func (f *File) refusePolls() error {
	fd, err := unix.Open(fmt.Sprintf("/proc/self/fd/%d", f.tree.Fd()), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open it: %w", err)
	}
	_, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
	return errors.Join(err, unix.Close(fd))
}

// connect opens /dev/fuse and mounts the file on that connection.
func connect() (conn int, tree *os.File, err error) {
	if conn, err = unix.Open(fuseDevice, unix.O_RDWR|unix.O_CLOEXEC, 0); err != nil {
		return 0, nil, fmt.Errorf("open %s: %w", fuseDevice, err)
	}
	if tree, err = mount(conn); err != nil {
		return 0, nil, errors.Join(err, unix.Close(conn))
	}
	return conn, tree, nil
}

// mount returns a detached mount whose root is a file, served over conn.
func mount(conn int) (*os.File, error) {
	fs, err := unix.Fsopen("fuse", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("fsopen: %w", err)
	}
	defer func() { _ = unix.Close(fs) }()
	for _, o := range [][2]string{
		{"source", "lunar"}, {"fd", fmt.Sprint(conn)}, {"rootmode", fmt.Sprintf("%o", fileMode)},
		{"user_id", fmt.Sprint(os.Geteuid())}, {"group_id", fmt.Sprint(os.Getegid())},
	} {
		if err := unix.FsconfigSetString(fs, o[0], o[1]); err != nil {
			return nil, fmt.Errorf("option %s: %w", o[0], err)
		}
	}
	if err := unix.FsconfigCreate(fs); err != nil {
		return nil, fmt.Errorf("create: %w", err)
	}
	fd, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NODEV|unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NOEXEC)
	if err != nil {
		return nil, fmt.Errorf("fsmount: %w", err)
	}
	return os.NewFile(uintptr(fd), "device"), nil
}

// Tree returns an O_PATH descriptor of the file. A program that inherits it as descriptor N opens
// /proc/self/fd/N.
func (f *File) Tree() *os.File { return f.tree }

// closeWaitLimit is how long Close waits for the kernel to release the file.
const closeWaitLimit = 3 * time.Second

// Close makes the writes durable and prevents further ones. A program that still has the file open
// gets errors until it closes it.
func (f *File) Close() error {
	err := errors.Join(f.tree.Close(), f.fs.close(), f.claim.Close())
	select {
	case <-f.served:
	case <-time.After(closeWaitLimit):
	}
	return err
}
