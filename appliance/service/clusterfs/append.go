package clusterfs

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"lunar/datapath/volume"
)

// appendByte is the byte of a file's flock locks that serializes its appends. The locks of programs end before it.
const appendByte = 1<<63 - 1

var errEndMoved = fmt.Errorf("another node has appended to this file, which is open with O_DIRECT: open it again: %w",
	syscall.EBUSY)

// appendAtEnd writes data at the end of the file. The kernel's offset is only the end that this node has last seen.
func (h *fileHandle) appendAtEnd(ctx context.Context, data []byte, kernelOff int64, direct bool) error {
	l, err := h.locker()
	if err != nil {
		return err
	}
	h.appendMu.Lock()
	defer h.appendMu.Unlock()
	if h.appendOwner == 0 {
		h.appendOwner = rand.Uint64() | 1
		h.file.locks.record(lockOwner{flock: true, number: h.appendOwner}, h, l)
	}
	lock := volume.LockRequest{
		Flock: true, Owner: h.appendOwner, First: appendByte, Last: appendByte, Exclusive: true, Wait: true,
		Lost: func() { h.lockLost.Store(true) },
	}
	h.usesLocks.Store(true)
	if err = l.Lock(h.ns.waitCtx, lock); err == nil { //nolint:contextcheck // programs do not expect EINTR from a file
		err = h.withImage(func(im Image) error { return h.writeAtEnd(im, data, kernelOff, direct) })
	}
	// The program must not repeat a write that has succeeded. The next append or the release unlocks again.
	_ = h.ns.loggedErrno("unlock", h.file.volumePath, l.Unlock(ctx, lock))
	return err
}

// writeAtEnd needs the lock of appendByte. With O_DIRECT the kernel may send the parts of one write in any order, so
// they keep their offsets, provided that this node's appends have made the file's end.
func (h *fileHandle) writeAtEnd(im Image, data []byte, kernelOff int64, direct bool) error {
	off, err := h.ns.bridge.size(im)
	if err != nil {
		return err
	}
	if direct {
		if kernelOff < off && h.file.directEnd.Load() != off {
			return errEndMoved
		}
		h.file.directEnd.Store(max(off, kernelOff+int64(len(data))))
		off = kernelOff
	}
	return h.ns.bridge.writeBytes(im, data, off)
}

// appendFS passes the flags of an appending write, which go-fuse hides, to fileHandle.Write. A request is identified by
// its cancel channel, as in flushOwnerFS.
type appendFS struct {
	fuse.RawFileSystem
	flags *sync.Map // uint32 by <-chan struct{}
}

// Write implements fuse.RawFileSystem.
func (a appendFS) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	defer a.note(cancel, in)()
	return a.RawFileSystem.Write(cancel, in, data)
}

// Writev implements fuse.RawFileSystem.
func (a appendFS) Writev(cancel <-chan struct{}, in *fuse.WriteIn, data [][]byte) (uint32, fuse.Status) {
	defer a.note(cancel, in)()
	return a.RawFileSystem.Writev(cancel, in, data)
}

func (a appendFS) note(cancel <-chan struct{}, in *fuse.WriteIn) (forget func()) {
	if in.Flags&unix.O_APPEND == 0 {
		return func() {}
	}
	a.flags.Store(cancel, in.Flags)
	return func() { a.flags.Delete(cancel) }
}
