package asfile

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"

	"lunar/datapath/device"
)

// errClosed fails I/O after Close.
var errClosed = errors.New("the file is closed")

// alignment suffices for direct I/O on any device.
const alignment = 4096

// deviceFS serves the kernel's FUSE requests for the file.
type deviceFS struct {
	fuse.RawFileSystem
	dev  *device.Device
	size int64

	mu          sync.Mutex // guards what follows and serializes I/O, as the programs do anyway
	buffer      []byte
	failedReads []byteRange // failed reads that may have been read-ahead
	failed      error       // the first error; see fail

	bad map[int64]bool // the offsets of bad sectors; nil unless this is a survey
}

// byteRange is a part of the device.
type byteRange struct{ begin, end int64 }

// maxFailedReads bounds the failed read-aheads that are tolerated.
const maxFailedReads = 1000

func newDeviceFS(dev *device.Device, size int64) *deviceFS {
	// room to align it and both ends of an I/O
	p := make([]byte, maxIO+alignment+2*dev.LogicalBlock)
	shift := -int(uintptr(unsafe.Pointer(&p[0]))) & (alignment - 1)
	return &deviceFS{RawFileSystem: fuse.NewDefaultRawFileSystem(), dev: dev, size: size, buffer: p[shift:]}
}

// close flushes the device, makes later I/O fail and returns the first error.
func (fs *deviceFS) close() error {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	err := fs.failed
	if err == nil && fs.bad == nil {
		err = fs.dev.Sync()
	}
	fs.failed = errClosed
	return err
}

// GetAttr implements fuse.RawFileSystem.
func (fs *deviceFS) GetAttr(_ <-chan struct{}, _ *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	out.Attr = fuse.Attr{Ino: fuse.FUSE_ROOT_ID, Size: uint64(fs.size), Blocks: uint64(fs.size) / 512, Mode: fileMode, Nlink: 1}
	out.SetTimeout(time.Hour) // the attributes never change
	return fuse.OK
}

// Open implements fuse.RawFileSystem. The kernel may cache reads, since there is no other writer.
func (fs *deviceFS) Open(_ <-chan struct{}, _ *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	if fs.bad != nil {
		out.OpenFlags |= fuse.FOPEN_DIRECT_IO
	}
	return fuse.OK
}

// Read implements fuse.RawFileSystem.
func (fs *deviceFS) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	off := int64(in.Offset)
	buf = buf[:max(0, min(int64(len(buf)), int64(in.Size), fs.size-off))]
	whole, _, err := fs.readSectors(off, len(buf))
	if err != nil && fs.bad != nil {
		return fs.salvage(buf, off)
	}
	if err != nil && fs.mayBeReadAhead(byteRange{off, off + int64(len(buf))}) {
		return nil, fuse.EIO
	}
	if err != nil {
		return nil, fs.fail(err)
	}
	copy(buf, whole[off%int64(fs.dev.LogicalBlock):])
	return fuse.ReadResultData(buf), fuse.OK
}

// mayBeReadAhead records a failed read and reports whether it may have been only read-ahead. The
// kernel reads ahead several pages at once, and repeats the read for those that the program needs.
func (fs *deviceFS) mayBeReadAhead(s byteRange) bool {
	again := slices.ContainsFunc(fs.failedReads, func(u byteRange) bool { return s.begin < u.end && u.begin < s.end })
	fs.failedReads = append(fs.failedReads, s)
	return s.end-s.begin > int64(os.Getpagesize()) && !again && len(fs.failedReads) <= maxFailedReads
}

// Write implements fuse.RawFileSystem.
func (fs *deviceFS) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	off, sector := int64(in.Offset), int64(fs.dev.LogicalBlock)
	if fs.failed != nil || fs.bad != nil || off+int64(len(data)) > fs.size {
		return 0, fuse.EIO
	}
	whole, begin := fs.buffer[:len(data)], off
	if (off|int64(len(data)))%sector != 0 {
		var err error
		if whole, begin, err = fs.readSectors(off, len(data)); err != nil {
			return 0, fs.fail(err)
		}
	}
	copy(whole[off-begin:], data)
	if _, err := fs.dev.WriteAt(whole, begin); err != nil {
		return 0, fs.fail(fmt.Errorf("write %d bytes at %d: %w", len(data), off, err))
	}
	return uint32(len(data)), fuse.OK
}

// readSectors reads the sectors that contain n bytes at off.
func (fs *deviceFS) readSectors(off int64, n int) (whole []byte, begin int64, err error) {
	if errors.Is(fs.failed, errClosed) {
		return nil, 0, errClosed
	}
	sector := int64(fs.dev.LogicalBlock)
	begin = off - off%sector
	end := (off + int64(n) + sector - 1) / sector * sector
	whole = fs.buffer[:end-begin]
	if _, err := fs.dev.ReadAt(whole, begin); err != nil {
		return nil, 0, fmt.Errorf("read %d bytes at %d: %w", n, off, err)
	}
	return whole, begin, nil
}

// Fsync implements fuse.RawFileSystem.
func (fs *deviceFS) Fsync(<-chan struct{}, *fuse.FsyncIn) fuse.Status {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if err := fs.dev.Sync(); err != nil {
		return fs.fail(fmt.Errorf("flush: %w", err))
	}
	return fuse.OK
}

// handlePanic records a panic as an I/O error, because go-fuse continues after it.
func (fs *deviceFS) handlePanic(value any) fuse.Status {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return fs.fail(fmt.Errorf("panic: %v", value))
}

// fail records the first error, which blocks all further writes. A program might otherwise continue
// and invent the data that it could not read.
func (fs *deviceFS) fail(err error) fuse.Status {
	if fs.failed == nil {
		fs.failed = err
	}
	return fuse.EIO
}
