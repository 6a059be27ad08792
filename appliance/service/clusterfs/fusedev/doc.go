// Package fusedev reads FUSE requests from /dev/fuse on lanes, and serves most reads and writes
// there. Such a request costs one read of the device, one I/O and one write to the device, with no
// goroutine, thread wake-up or allocation. All other requests, and I/O that would block, go to a
// fuse.RawFileSystem, each on a goroutine.
//
// It replaces go-fuse's server, which uses a goroutine for every request. go-fuse still decodes the
// RawFileSystem's requests and encodes its replies (fuse.ProtocolServer).
//
// A light load stays on one lane, and a heavier load spreads over the others (reader.go).
//
// FUSE over io_uring (Linux 6.14) is not used: it gains almost nothing, is off by default, and
// needs 128-byte entries in the ring that also carries iSCSI.
//
// The caller mounts and unmounts, and the lanes must outlive the server. Requests in flight at the
// unmount run to completion; then Done is closed.
//
// At most Options.Transfers requests run on each lane and Options.Requests on goroutines; the kernel
// queues the rest. Only a wait for a lock can be interrupted. Other calls have their own limits.
package fusedev
