// Package clusterfs presents the cluster's volumes through FUSE as one tree of files,
// /ClusterStorage/VOLUME/PATH, which is the same on every node.
//
// Reads and writes use the same volume.Image as iSCSI, on the engine's lanes and with its buffers:
// direct where the layout allows, otherwise redirected. Nothing is cached. Files are open for
// direct I/O (FOPEN_DIRECT_IO), and names and attributes have a timeout of zero, so other nodes see
// a change with their next call. Unsupported calls return a clear errno; appliance/docs/reference/files.md
// lists them.
//
// The caller calls Mount after starting the engine, and Close before closing the volumes and the
// engine. The mount point belongs to one node. The process must not use the mount itself, because
// it would wait for its own reply.
//
// With Options.Watch, package fusedev reads the kernel's requests on up to 16 lanes, and reads and
// writes that need not block are served there (fastpath.go). All other requests run on goroutines
// through go-fuse: names in nodes.go and listing.go, attributes in entry.go and xattr.go, I/O in
// handle.go and bridge.go, appends in append.go, copies in copy.go, locks in locks.go.
//
// The lanes run at most MaxInFlight I/Os from goroutines, and each lane as many from the fast path. An
// I/O has at most MaxIO bytes, and those of the fast path together at most MaxInFlight times as many.
// Further requests wait here, up to MaxRequestBytes in all, and the rest in the kernel.
//
// # Omitted features
//
// Hard links are refused because each name could be mapped as a LUN with its own reservations, so that a fenced host
// could write through the other name. FUSE passthrough is not used because it cannot map a file to changing extents.
package clusterfs
