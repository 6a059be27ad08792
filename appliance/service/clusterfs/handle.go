package clusterfs

import (
	"context"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// fileHandle is an open file description.
type fileHandle struct {
	ns        *Namespace
	file      *openImage
	usesLocks atomic.Bool // it has requested a lock
	lockLost  atomic.Bool // one of its locks was lost

	syncsWrites bool // it was opened with O_SYNC or O_DSYNC

	appendMu    sync.Mutex // held during an append; guards what follows
	appendOwner uint64     // of the lock of appendByte; 0 before the first append
}

func (ns *Namespace) open(ctx context.Context, p volumePath, flags uint32) (fs.FileHandle, uint32, syscall.Errno) {
	f, err := ns.images.acquire(ctx, p)
	if err != nil {
		return nil, 0, ns.loggedErrno("open", p, err)
	}
	h := &fileHandle{ns: ns, file: f, syncsWrites: flags&unix.O_DSYNC != 0}
	if ns.fastPath != nil {
		ns.fastPath.recordOpen(ctx, h)
	}
	return h, fuse.FOPEN_DIRECT_IO | fuse.FOPEN_PARALLEL_DIRECT_WRITES, 0
}

// awaitTurn waits for the image's limit. No signal ends that, since programs do not expect EINTR from a
// file. The handle's locks are checked afterwards.
func (h *fileHandle) awaitTurn(n int) { h.file.limit.Wait(h.ns.waitCtx, int64(n)) }

// Read implements fs.FileReader.
func (h *fileHandle) Read(_ context.Context, dest []byte, off int64) (res fuse.ReadResult, bad syscall.Errno) {
	h.awaitTurn(len(dest))
	err := h.withImage(func(im Image) (err error) {
		n, err := h.ns.bridge.lengthInside(im, off, int64(len(dest)))
		if err != nil {
			return err
		}
		if n == 0 || (off|n)%sector != 0 {
			res, err = h.readUnaligned(im, dest[:n], off)
			return err
		}
		p, err := h.ns.bridge.read(im, off, int(n))
		res = &pooledResult{h.ns.bridge, p}
		return err
	})
	if err != nil {
		return nil, h.ns.loggedErrno("read", h.file.volumePath, err)
	}
	return res, 0
}

// readUnaligned reads a range that is not made of whole sectors.
func (h *fileHandle) readUnaligned(im Image, dest []byte, off int64) (fuse.ReadResult, error) {
	for done := 0; done < len(dest); {
		from := off + int64(done)
		low := roundDown(from)
		high := min(roundUp(off+int64(len(dest))), low+MaxIO)
		p, err := h.ns.bridge.read(im, low, int(high-low))
		if err != nil {
			return nil, err
		}
		done += copy(dest[done:], p[from-low:])
		h.ns.bridge.buffers.Put(p)
	}
	return fuse.ReadResultData(dest), nil
}

// pooledResult is read data in a buffer from the pool. It implements Slices because otherwise, with
// splicing off, go-fuse calls Done before it has written the bytes.
type pooledResult struct {
	bridge *laneBridge
	p      []byte
}

// Slices lets go-fuse write directly from the buffer.
func (r *pooledResult) Slices() ([][]byte, fuse.Status) { return [][]byte{r.p}, fuse.OK }

// Bytes implements fuse.ReadResult.
func (r *pooledResult) Bytes([]byte) ([]byte, fuse.Status) { return r.p, fuse.OK }

// Size implements fuse.ReadResult.
func (r *pooledResult) Size() int { return len(r.p) }

// Done implements fuse.ReadResult.
func (r *pooledResult) Done() { r.bridge.buffers.Put(r.p) }

// Write implements fs.FileWriter.
func (h *fileHandle) Write(ctx context.Context, data []byte, off int64) (uint32, syscall.Errno) {
	h.awaitTurn(len(data))
	var err error
	noted, _ := h.ns.appendFlags.Load(ctx.Done())
	if flags, appends := noted.(uint32); appends {
		err = h.appendAtEnd(ctx, data, off, flags&unix.O_DIRECT != 0)
	} else {
		err = h.writeAt(data, off, h.ns.bridge.write)
	}
	h.file.modified.Store(true)
	if err != nil {
		return 0, h.ns.loggedErrno("write", h.file.volumePath, err)
	}
	return uint32(len(data)), 0
}

// writeAt writes data with writeSectors if it is whole sectors inside the image, and otherwise through the coordinator.
func (h *fileHandle) writeAt(data []byte, off int64, writeSectors func(Image, []byte, int64) error) error {
	return h.withImage(func(im Image) error {
		if n := int64(len(data)); (off|n)%sector != 0 || off+n > im.Size() {
			return h.ns.bridge.writeBytes(im, data, off)
		}
		return writeSectors(im, data, off)
	})
}

// setModTime sets the modification time of a file that was written, which direct I/O does not do. The data is safe
// whether that works or not, so the next call only tries again.
func (h *fileHandle) setModTime(ctx context.Context) {
	f := h.file
	if !f.modified.Swap(false) {
		return
	}
	if err := h.ns.tree.Change(ctx, f.volume, f.path, 0, Change{Modified: new(time.Now())}); err != nil {
		f.modified.Store(true)
		_ = h.ns.loggedErrno("set the time of", f.volumePath, err)
	}
}

// fsyncDataOnly is the flag of fdatasync(2), which hypervisors call too often to ask the coordinator each time.
const fsyncDataOnly = 1

// Fsync implements fs.FileFsyncer.
func (h *fileHandle) Fsync(ctx context.Context, flags uint32) syscall.Errno {
	if flags&fsyncDataOnly == 0 {
		h.setModTime(ctx)
	}
	return h.ns.loggedErrno("sync", h.file.volumePath, h.withImage(h.ns.bridge.flush))
}

// Flush implements fs.FileFlusher. A close(2) has nothing to write, but sets the modification time
// and releases the process's locks.
func (h *fileHandle) Flush(ctx context.Context) syscall.Errno {
	h.setModTime(ctx)
	process, _ := h.ns.flushOwners.Load(ctx.Done())
	if owner, ok := process.(uint64); ok {
		_ = h.ns.loggedErrno("unlock", h.file.volumePath, h.file.locks.releaseProcess(ctx, owner))
	}
	return 0
}

// Release implements fs.FileReleaser.
func (h *fileHandle) Release(ctx context.Context) syscall.Errno {
	h.setModTime(ctx) // an asynchronous write may have ended after the close
	_ = h.ns.loggedErrno("unlock", h.file.volumePath, h.file.locks.releaseHandle(ctx, h))
	return h.ns.loggedErrno("close", h.file.volumePath, h.ns.images.release(ctx, h.file))
}

// Allocate implements fs.FileAllocater. It only deallocates a range, which then reads as zeroes.
func (h *fileHandle) Allocate(_ context.Context, off, n uint64, mode uint32) syscall.Errno {
	switch mode {
	case unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE, unix.FALLOC_FL_ZERO_RANGE | unix.FALLOC_FL_KEEP_SIZE:
	default:
		return syscall.EOPNOTSUPP
	}
	h.awaitTurn(0)
	defer h.file.modified.Store(true)
	return h.ns.loggedErrno("discard", h.file.volumePath, h.withImage(func(im Image) error {
		size, err := h.ns.bridge.size(im)
		if err != nil || off >= uint64(size) {
			return err
		}
		return h.ns.bridge.discard(im, int64(off), int64(off+min(n, uint64(size)-off)))
	}))
}

// Lseek implements fs.FileLseeker: SEEK_DATA and SEEK_HOLE by the layout.
func (h *fileHandle) Lseek(_ context.Context, off uint64, whence uint32) (at uint64, bad syscall.Errno) {
	data := whence == unix.SEEK_DATA
	if !data && whence != unix.SEEK_HOLE {
		return 0, syscall.EINVAL
	}
	err := h.file.withImage(func(im Image) error {
		start, size := off, uint64(im.Size())
		for {
			if off >= size { // another node may have extended the file; an open file does not shrink
				end, err := h.ns.bridge.size(im)
				if err != nil {
					return err
				}
				if size = uint64(end); off >= size {
					break
				}
			}
			mapped, n := im.MappedAt(int64(off))
			if mapped == data {
				at = off
				return nil
			}
			off = min(off+uint64(max(1, n)), size)
		}
		if at = size; data || start >= size {
			return syscall.ENXIO
		}
		return nil
	})
	return at, errno(err)
}
