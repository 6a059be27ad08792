package coordinator

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
)

// The node that has the volume mounted reads and writes images through their files, from the
// engine's lanes. It writes nothing to the device beneath the mount.

// localHolder is a holder in this process. It does its I/O through the image's file.
type localHolder interface {
	protocol.Holder
	// ByFile is called before the first grant. Granted ranges are accessed through f, at file
	// offsets.
	ByFile(f *uring.File, way protocol.LocalFile)
	// Describe reports ranges that were allocated without a recall. Later lists override earlier
	// ones. It must not block.
	Describe(lists ...[]layout.Extent)
}

// laneFile is an image's file, registered with the engine.
type laneFile struct {
	im        *image
	os        *os.File
	uring     *uring.File
	closed    atomic.Bool
	closeOnce sync.Once
	err       error // of close
}

// openLaneFile reopens the image's file for the lanes. It returns nil if there is no engine.
func (im *image) openLaneFile() (*laneFile, error) {
	c := im.c
	if c.opts.Engine == nil {
		return nil, nil
	}
	access := unix.O_RDWR
	if im.readOnly {
		access = unix.O_RDONLY
	}
	f, err := c.fs.Reopen(im.file, access|unix.O_DIRECT)
	if err != nil {
		return nil, fmt.Errorf("open it for direct I/O: %w", err)
	}
	if !im.readOnly && !im.shares.Load() && (c.fs.MayKeepReflinkFlag(im.id) || c.fs.ClearReflinkFlag(f, im.layout) != nil) {
		im.shares.Store(true)
	}
	u, err := c.opts.Engine.Register(int(f.Fd()))
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	if !im.readOnly {
		im.cached.scope = c.opts.ReadCache.NewScope()
	}
	return &laneFile{im: im, os: f, uring: u}, nil
}

// close waits for the file's I/O in flight and refuses later I/O.
func (l *laneFile) close() error {
	if l == nil {
		return nil
	}
	l.closed.Store(true)
	l.im.cached.scope.Close()
	l.im.mu.Lock()
	l.im.addresses.forget(protocol.Everywhere)
	l.im.delegator.account()
	l.im.mu.Unlock()
	l.closeOnce.Do(func() { l.err = errors.Join(l.uring.Close(), l.os.Close()) })
	return l.err
}

// Unit implements protocol.LocalFile.
func (l *laneFile) Unit() int64 { return l.im.writeUnit() }

// Alive implements protocol.LocalFile. Both file systems check for a shutdown even on an empty
// read.
func (l *laneFile) Alive() error {
	_, _, errno := unix.RawSyscall6(unix.SYS_PREAD64, l.os.Fd(), 0, 0, 0, 0, 0)
	if errno != 0 {
		return fmt.Errorf("the file system was shut down: %w", errno)
	}
	return nil
}

// Stamp implements protocol.LocalFile.
func (l *laneFile) Stamp() uint64 { return l.im.fills.Stamp() }

// MovedSince implements protocol.LocalFile.
func (l *laneFile) MovedSince(stamp uint64, r layout.Range) bool {
	return l.im.fills.MovedSince(stamp, r)
}

// Carrier implements protocol.LocalFile.
func (l *laneFile) Carrier(lane int, done func([]*protocol.Transfer)) protocol.Carrier {
	c := l.im.c
	return newCarrier(c, protocol.Call{Image: l.im.id, Epoch: c.opts.Epoch}, lane, done)
}

// writeUnit returns the alignment that an overwrite needs to change nothing else. In a file with
// shared blocks, XFS sends writes of partial blocks through the page cache.
func (im *image) writeUnit() int64 {
	if im.shares.Load() {
		return im.c.fs.BlockSize()
	}
	return int64(im.c.dev.LogicalBlock)
}

// Local reports whether holders in this process do their I/O through the images' files.
func (c *Coordinator) Local() bool { return c.opts.Engine != nil }
