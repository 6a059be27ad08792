// Package volume is a node's access to a volume. It opens images and routes their I/O extent by
// extent. Granted ranges go straight to the disk through the lane's ring (direct). I/O that changes
// the file system, and all I/O while the disk path is down, goes to the coordinator (redirected).
//
// The design is in appliance/docs/development/: coordinator.md (grants, holes, memory), io-path.md (redirection,
// retries) and write-order.md (how long a write may wait).
//
// # Files
//
//   - volume.go, files.go, snapshots.go, locks.go: opening images; namespace calls; file locks
//   - image.go, request.go, local.go: reads and writes, on the device or through the image's file
//   - own_copy.go: reads from the coordinator's own copy of a mirrored volume
//   - read_cache.go, delegations.go, pending_fills.go: reads from the node's read cache (read-cache.md)
//   - layout_cache.go, window_table.go: the limit on the memory of layouts
//   - flush.go, unmap.go, cas.go, copy.go, mapped.go, bytes.go, blocking.go: the other operations
//   - unit.go, cancel.go, unanswered.go: wait limits and cancellation for initiators
//   - stalls.go: reporting stalled writes, and the writes that wait for them
//   - movable.go, changelog.go, exclusive.go: what a move to another volume needs of each node
//   - follow.go, term.go, attachment.go, remotecall.go, offline.go: takeovers, and retries across them
//   - monitor.go, path.go, disk_state.go, device.go, writer.go: the disk path
//   - sent.go: the first try of a redirected read or write, which needs no worker
//   - outage.go: how I/O waits while the coordinator, or every node, has lost the disk
//   - loading.go: how I/O waits while the coordinator reads an image's extent map
//   - state.go, timer.go: status, counters and tracing
//
// # Concurrency
//
// An Image's asynchronous methods are called on a lane's thread, never block, and call done once on
// that thread. Workers do the blocking work. A direct I/O takes no lock and allocates nothing.
//
// A recall cannot miss an I/O. A lane loads the image's view and registers the I/O within one
// callback. A recall first stores a view that blocks the range and then posts to each lane, so it
// finds every I/O that began under an older view.
//
// The caller aligns buffers for direct I/O and leaves them to the Image until done is called. It
// closes images before the Volume, and the Volume before the Engine, coordinator and Device.
package volume
