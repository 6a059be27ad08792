package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"lunar/appliance/test/lab"
)

const (
	slowLatency = time.Millisecond
	// slowQueue is how many requests the slow disk serves at once.
	slowQueue = 256
	// slowDiskCommand is the first argument of the child process that serves a slow disk.
	slowDiskCommand = "slow-disk"
	slowFileName    = "disk"
)

// newSlowDisk returns a loop device over a FUSE file in memory, which stands for an array with a protected cache: each
// read and write takes slowLatency, and a flush returns at once. The kernel's own slow devices (null_blk, ublk and
// dm-delay) are missing from many kernels.
func newSlowDisk(l *lab.Lab, name string, size int64) (*lab.Loop, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	if err := os.Mkdir(l.Path(name), 0o700); err != nil {
		return nil, err
	}
	// A process that serves its own loop device could not exit while a request waits.
	p, err := l.Start(program, slowDiskCommand, l.Path(name))
	if err != nil {
		return nil, err
	}
	file := filepath.Join(name, slowFileName)
	if err := awaitReady(p, func() error { _, err := os.Stat(l.Path(file)); return err }); err != nil {
		return nil, errors.Join(err, errors.New(p.Log()))
	}
	return l.Loop(file, size)
}

// serveSlowDisk serves the file in the folder dir until ctx ends.
func serveSlowDisk(ctx context.Context, dir string) error {
	runtime.GOMAXPROCS(slowQueue) // each waiting request has a thread, and none of them may wait for a P
	fd, err := unix.MemfdCreate(slowDiskCommand, unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	root := &fs.Inode{}
	_, err = fs.Mount(dir, root, &fs.Options{
		AttrTimeout: new(time.Hour),
		MountOptions: fuse.MountOptions{
			DirectMountStrict: true, MaxWrite: mebibyte, MaxBackground: slowQueue, DisableXAttrs: true,
			DisableSplice: true, ExtraCapabilities: fuse.CAP_ASYNC_DIO,
		},
		OnAdd: func(ctx context.Context) {
			root.AddChild(slowFileName, root.NewPersistentInode(ctx, &slowFile{fd: fd}, fs.StableAttr{}), false)
		},
	})
	if err != nil {
		return err
	}
	<-ctx.Done()
	return unix.Unmount(dir, unix.MNT_DETACH)
}

// slowFile shows a file in memory through FUSE.
type slowFile struct {
	fs.Inode
	fd int
}

// delayFrom waits until slowLatency has passed since began. Go's own timers can be a millisecond late.
func delayFrom(began time.Time) {
	for left := slowLatency - time.Since(began); left > 0; left = slowLatency - time.Since(began) {
		_ = unix.Nanosleep(new(unix.NsecToTimespec(left.Nanoseconds())), nil) // after a signal, the loop goes on
	}
}

// Getattr implements fs.NodeGetattrer.
func (f *slowFile) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	var stat syscall.Stat_t
	err := syscall.Fstat(f.fd, &stat)
	out.Mode, out.Size = 0o600, uint64(stat.Size)
	return fs.ToErrno(err)
}

// Setattr implements fs.NodeSetattrer.
func (f *slowFile) Setattr(ctx context.Context, h fs.FileHandle, in *fuse.SetAttrIn, out *fuse.AttrOut) syscall.Errno {
	if size, ok := in.GetSize(); ok {
		if err := unix.Ftruncate(f.fd, int64(size)); err != nil {
			return fs.ToErrno(err)
		}
	}
	return f.Getattr(ctx, h, out)
}

// Open implements fs.NodeOpener.
func (*slowFile) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO | fuse.FOPEN_PARALLEL_DIRECT_WRITES, 0
}

// Read implements fs.NodeReader.
func (f *slowFile) Read(_ context.Context, _ fs.FileHandle, p []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	defer delayFrom(time.Now())
	n, err := unix.Pread(f.fd, p, off)
	if err != nil {
		return nil, fs.ToErrno(err)
	}
	return fuse.ReadResultData(p[:n]), 0
}

// Write implements fs.NodeWriter.
func (f *slowFile) Write(_ context.Context, _ fs.FileHandle, p []byte, off int64) (uint32, syscall.Errno) {
	defer delayFrom(time.Now())
	n, err := unix.Pwrite(f.fd, p, off)
	return uint32(max(n, 0)), fs.ToErrno(err)
}

// Allocate implements fs.NodeAllocater. The loop driver calls it only to discard or to zero a range.
func (f *slowFile) Allocate(_ context.Context, _ fs.FileHandle, off, size uint64, _ uint32) syscall.Errno {
	defer delayFrom(time.Now())
	return fs.ToErrno(unix.Fallocate(f.fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, int64(off), int64(size)))
}

// Fsync implements fs.NodeFsyncer. After this answer, the kernel completes all flushes by itself.
func (*slowFile) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno { return syscall.ENOSYS }
