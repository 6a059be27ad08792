package clusterfs

import (
	"context"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
)

// cp and many libraries copy with copy_file_range(2). Left to itself, the kernel would write 64 KiB at a time, and
// each of those writes would extend the file with a commit. Each call here takes one step and returns a short count,
// so that a signal ends a long copy, and other users of the two files get their turn.
//
// Sharing the blocks was rejected: a plain cp would slow the source's writes and take a thick source's space guarantee.

// CopyFileRange implements fs.NodeCopyFileRanger. It copies up to MaxIO bytes.
func (n *imageNode) CopyFileRange(
	_ context.Context, in fs.FileHandle, inOff uint64, _ *fs.Inode, out fs.FileHandle, outOff, length, _ uint64,
) (uint32, syscall.Errno) {
	from, fromOK := in.(*fileHandle)
	to, toOK := out.(*fileHandle)
	if !fromOK || !toOK {
		return 0, syscall.EBADF
	}
	off, bridge := int64(inOff), n.ns.bridge
	skip := off % sector
	count := int64(min(length, uint64(MaxIO-skip)))
	err := from.withImage(func(im Image) (err error) {
		count, err = bridge.lengthInside(im, off, count)
		return err
	})
	if err != nil || count == 0 {
		return 0, n.ns.loggedErrno("copy from", from.file.volumePath, err)
	}
	from.awaitTurn(int(count))
	to.awaitTurn(int(count))

	// One image is held at a time. To hold both could deadlock with their truncation.
	var p []byte
	err = from.withImage(func(im Image) (err error) {
		if count = min(count, im.Size()-off); count > 0 { // it may have been truncated during the wait
			p, err = bridge.read(im, off-skip, int(roundUp(skip+count)))
		}
		return err
	})
	if p == nil {
		return 0, n.ns.loggedErrno("copy from", from.file.volumePath, err)
	}
	defer bridge.buffers.Put(p)
	if skip > 0 {
		copy(p, p[skip:])
	}
	err = to.writeAt(p[:count], int64(outOff), bridge.writePooled)
	to.file.modified.Store(true)
	if err == nil && to.syncsWrites { // the kernel leaves this to the file system
		err = to.withImage(bridge.flush)
	}
	if err != nil {
		return 0, n.ns.loggedErrno("copy to", to.file.volumePath, err)
	}
	return uint32(count), 0
}
