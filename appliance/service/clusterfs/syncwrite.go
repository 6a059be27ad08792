package clusterfs

import (
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// syncWriteFS flushes a write with O_SYNC, O_DSYNC or RWF_DSYNC before replying. The kernel only
// passes the flag and leaves the flush to the file system.
type syncWriteFS struct{ fuse.RawFileSystem }

// Write implements fuse.RawFileSystem.
func (d syncWriteFS) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	n, status := d.RawFileSystem.Write(cancel, in, data)
	return d.syncIfRequested(cancel, in, n, status)
}

// Writev implements fuse.RawFileSystem. go-fuse uses it in place of Write.
func (d syncWriteFS) Writev(cancel <-chan struct{}, in *fuse.WriteIn, data [][]byte) (uint32, fuse.Status) {
	n, status := d.RawFileSystem.Writev(cancel, in, data)
	return d.syncIfRequested(cancel, in, n, status)
}

func (d syncWriteFS) syncIfRequested(cancel <-chan struct{}, in *fuse.WriteIn, n uint32, status fuse.Status) (uint32, fuse.Status) {
	if status != fuse.OK || in.Flags&unix.O_DSYNC == 0 {
		return n, status
	}
	sync := fuse.FsyncIn{InHeader: in.InHeader, Fh: in.Fh, FsyncFlags: fsyncDataOnly}
	if status := d.Fsync(cancel, &sync); status != fuse.OK {
		return 0, status
	}
	return n, fuse.OK
}
