package clusterfs

import (
	"context"
	"errors"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"

	"lunar/datapath/volume"
)

// cp and many libraries copy with copy_file_range(2). Left to itself, the kernel would write 64 KiB at a time, and
// each of those writes would extend the file with a commit. Each call here takes one step and returns a short count,
// so that a signal ends a long copy, and other users of the two files get their turn.

const (
	maxSharedStep  = 64 << 20 // bounds the time for which other I/O to the two ranges waits
	shareAlignment = 4096     // the usual block size; a volume with larger blocks refuses other offsets itself
)

// rangeCopy is one call of copy_file_range(2).
type rangeCopy struct {
	from, to       *fileHandle
	fromOff, toOff int64
	length         int64
}

// CopyFileRange implements fs.NodeCopyFileRanger. It shares whole MiB where it can, and otherwise copies up to MaxIO
// bytes. Both are durable, so O_SYNC needs no flush.
func (n *imageNode) CopyFileRange(
	ctx context.Context, in fs.FileHandle, inOff uint64, _ *fs.Inode, out fs.FileHandle, outOff, length, _ uint64,
) (uint32, syscall.Errno) {
	from, fromOK := in.(*fileHandle)
	to, toOK := out.(*fileHandle)
	if !fromOK || !toOK {
		return 0, syscall.EBADF
	}
	c := rangeCopy{from: from, to: to, fromOff: int64(inOff), toOff: int64(outOff)}
	source, size, err := from.imageAndSize()
	if err != nil {
		return 0, n.ns.loggedErrno("copy from", from.file.volumePath, err)
	}
	if c.length = min(int64(min(length, maxSharedStep)), size-c.fromOff); c.length <= 0 {
		return 0, 0
	}
	defer to.file.modified.Store(true)
	copied, err := c.share(ctx, source)
	if copied == 0 && (err == nil || isNotShareable(err)) {
		copied, err = c.copyBytes(ctx, 0, min(c.length, MaxIO))
	}
	return uint32(copied), n.ns.loggedErrno("copy to", to.file.volumePath, err)
}

// imageAndSize returns the image without keeping it open. To hold two images at once could deadlock with their
// truncation.
func (h *fileHandle) imageAndSize() (image Image, size int64, err error) {
	if h.lockLost.Load() {
		return nil, 0, errLockLost
	}
	err = h.file.withImage(func(im Image) (err error) {
		image = im
		size, err = h.ns.bridge.size(im)
		return err
	})
	return image, size, err
}

// isNotShareable reports whether err leaves the bytes to be copied. A source is closed when it is truncated.
func isNotShareable(err error) bool {
	return errors.Is(err, syscall.EXDEV) || errors.Is(err, syscall.EOPNOTSUPP) || errors.Is(err, syscall.EINVAL) ||
		errors.Is(err, volume.ErrClosed)
}

// share gives the target the source's blocks, and returns their length. That is 0 for a short or unaligned range.
func (c *rangeCopy) share(ctx context.Context, source Image) (int64, error) {
	n := c.length / MaxIO * MaxIO
	if n == 0 || (c.fromOff|c.toOff)%shareAlignment != 0 {
		return 0, nil
	}
	size, err := c.to.file.size()
	if err != nil {
		return 0, err
	}
	if c.toOff+n > size { // blocks are shared only inside a file, which a write extends and never shrinks
		if err := c.to.copyFrom(source, 0, 0, 0); err != nil {
			return 0, err
		}
		if _, err := c.copyBytes(ctx, n-1, 1); err != nil {
			return 0, err
		}
	}
	c.to.awaitTurn(0)
	if err := c.to.copyFrom(source, c.fromOff, c.toOff, n); err != nil {
		return 0, err
	}
	return n, nil
}

func (h *fileHandle) copyFrom(source Image, fromOff, toOff, n int64) error {
	return h.withImage(func(im Image) error {
		return h.ns.bridge.do(func(lane int, done func(error)) { im.CopyFrom(lane, source, fromOff, toOff, n, done) })
	})
}

// copyBytes reads and writes n bytes from at within the range. It returns fewer if the source has been truncated.
func (c *rangeCopy) copyBytes(ctx context.Context, at, n int64) (int64, error) {
	result, bad := c.from.Read(ctx, make([]byte, n), c.fromOff+at)
	if bad != 0 {
		return 0, bad
	}
	defer result.Done()
	data, _ := result.Bytes(nil)
	c.to.awaitTurn(len(data))
	write := func(im Image) error { return c.to.ns.bridge.writeBytes(im, data, c.toOff+at) }
	if err := c.to.withImage(write); err != nil {
		return 0, err
	}
	return int64(len(data)), nil
}
