package clusterfs

import (
	"context"
	"sync"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"lunar/appliance/service/clusterfs/fusedev"
)

// fastPath serves on the lanes those reads and writes that need not block: whole sectors inside an
// open image without a limit, while the pool has a buffer.
type fastPath struct {
	ns      *Namespace
	buffers []Buffers // by lane

	handles sync.Map // of *fileHandle, by FUSE file handle
	opening sync.Map // of *fileHandle, by request, until the file handle is assigned
}

func newFastPath(ns *Namespace, o *Options) *fastPath {
	x := &fastPath{ns: ns}
	for lane := range o.Lanes {
		x.buffers = append(x.buffers, o.LaneBuffers(lane))
	}
	return x
}

// Begin implements fusedev.Files.
func (x *fastPath) Begin(t *fusedev.Transfer) bool {
	found, _ := x.handles.Load(t.File)
	h, _ := found.(*fileHandle)
	if h == nil || h.lockLost.Load() || t.Write && t.Flags&(unix.O_DSYNC|unix.O_APPEND) != 0 || !h.file.ioMu.TryRLock() {
		return false
	}
	if x.start(t, h.file) {
		return true
	}
	h.file.ioMu.RUnlock()
	return false
}

// start issues t's I/O if it qualifies. The caller holds f.ioMu for reading.
func (x *fastPath) start(t *fusedev.Transfer, f *openImage) bool {
	if f.image == nil || f.limit.Limited() {
		return false
	}
	n, size := int64(t.Length), f.image.Size()
	if n <= 0 || t.Offset > size-n || (t.Offset|n)%sector != 0 {
		return false
	}
	p := x.buffers[t.Lane].Get(int(n))
	if p == nil {
		return false
	}
	t.Buf, t.Owner = p, f
	if t.Write {
		copy(p, t.Data) // into an aligned, registered buffer
		f.image.Write(t.Lane, p, t.Offset, false, t.Done)
	} else {
		f.image.ReadCached(t.Lane, p, t.Offset, true, t.Done)
	}
	return true
}

// End implements fusedev.Files.
func (x *fastPath) End(t *fusedev.Transfer, err error) syscall.Errno {
	f, ok := t.Owner.(*openImage)
	if !ok {
		return syscall.EIO
	}
	if err == nil {
		x.buffers[t.Lane].Put(t.Buf)
	} else { // not on the lane
		x.ns.bridge.buffers.Put(t.Buf)
	}
	if t.Write {
		f.modified.Store(true)
	}
	f.ioMu.RUnlock()
	if err == nil {
		return 0
	}
	what := "read"
	if t.Write {
		what = "write"
	}
	return x.ns.loggedErrno(what, f.volumePath, err)
}

// recordOpen records the handle that the request of ctx opens.
func (x *fastPath) recordOpen(ctx context.Context, h *fileHandle) {
	x.opening.Store(ctx.Done(), h)
}

// bindHandle registers under fh the handle that the request opened, if any.
func (x *fastPath) bindHandle(request <-chan struct{}, fh uint64, status fuse.Status) {
	if h, ok := x.opening.LoadAndDelete(request); ok && status == fuse.OK {
		x.handles.Store(fh, h)
	}
}

// handleTrackingFS learns the FUSE file handles from go-fuse's replies. A request is identified by
// its cancel channel, which go-fuse passes on as the context's Done.
type handleTrackingFS struct {
	fuse.RawFileSystem
	x *fastPath
}

// Open implements fuse.RawFileSystem.
func (r handleTrackingFS) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	status := r.RawFileSystem.Open(cancel, in, out)
	r.x.bindHandle(cancel, out.Fh, status)
	return status
}

// Create implements fuse.RawFileSystem.
func (r handleTrackingFS) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	status := r.RawFileSystem.Create(cancel, in, name, out)
	r.x.bindHandle(cancel, out.Fh, status)
	return status
}

// Release implements fuse.RawFileSystem. The handle has no I/O in flight.
func (r handleTrackingFS) Release(cancel <-chan struct{}, in *fuse.ReleaseIn) {
	r.x.handles.Delete(in.Fh)
	r.RawFileSystem.Release(cancel, in)
}
