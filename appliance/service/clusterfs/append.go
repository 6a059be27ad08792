package clusterfs

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"syscall"
	"time"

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
	part := appendPart{off: kernelOff, end: kernelOff + int64(len(data)), arrived: time.Now()}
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
		err = h.withImage(func(im Image) error { return h.writeAtEnd(im, data, part, direct) })
	}
	// The program must not repeat a write that has succeeded. The next append or the release unlocks again.
	_ = h.ns.loggedErrno("unlock", h.file.volumePath, l.Unlock(ctx, lock))
	return err
}

// writeAtEnd needs the lock of appendByte. With O_DIRECT the kernel may send the parts of one write in any order, so
// they keep their offsets, provided that this node's appends have made the file's end.
func (h *fileHandle) writeAtEnd(im Image, data []byte, part appendPart, direct bool) error {
	size, err := h.ns.bridge.size(im)
	if err != nil {
		return err
	}
	if !direct {
		return h.ns.bridge.writeBytes(im, data, h.file.appends.place(part, size))
	}
	if part.off < size && h.file.directEnd.Load() != size {
		return errEndMoved
	}
	h.file.directEnd.Store(max(size, part.end))
	return h.ns.bridge.writeBytes(im, data, part.off)
}

// appendPart is a request to append, with the range that the kernel has chosen.
type appendPart struct {
	off, end int64
	arrived  time.Time
}

// gapLife bounds the time between two parts of one write. A gap that another node's truncation has caused never fills.
const gapLife = time.Minute

// appendOrder places a node's appends to a file. Newer kernels send the parts of an asynchronous write at once even
// without O_DIRECT, so a part may overtake others. It then keeps its offset, and leaves a gap for them.
type appendOrder struct {
	mu      sync.Mutex // guards what follows
	next    int64      // the kernel's end of the last part
	gap     appendPart // covers all that is missing
	missing int64      // bytes
}

// place returns the offset for p in a file of that size.
func (o *appendOrder) place(p appendPart, size int64) int64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	follows := p.off == o.next
	o.next = p.end
	if size < o.gap.end || p.arrived.Sub(o.gap.arrived) > gapLife {
		o.missing = 0
	}
	switch {
	case o.missing > 0 && p.off >= o.gap.off && p.end <= o.gap.end:
		o.missing -= p.end - p.off
	case p.off > size && !follows:
		if o.missing <= 0 {
			o.gap.off, o.missing = size, 0
		}
		o.gap.end = p.off
		o.missing += p.off - size
	default:
		return size
	}
	o.gap.arrived = p.arrived
	return p.off
}

// reset follows a truncation on this node, after which the kernel's offsets start anew.
func (o *appendOrder) reset() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.next, o.missing = 0, 0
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
