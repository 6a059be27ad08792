// Package volume is a node's access to a volume. It opens images and routes their I/O extent by
// extent. Granted ranges go straight to the disk through the lane's ring (direct). I/O that changes
// the file system, and all I/O while the disk path is down, goes to the coordinator (redirected).
//
// # How long a write may wait in a takeover
//
// A write that needs a coordinator, or whose image is paused, waits for the next term. Two limits
// apply. An initiator's write that has waited longer than [MaxWriteWait] (unit.go) is not executed
// when the wait ends: it fails with [ErrLate], and the initiator sends it again. Any operation that
// still waits after Options.Redirected (options.go) fails with [ErrWaited]. Initiators see both as
// BUSY. MaxWriteWait is checked before each try, so a node that still calls a lost coordinator
// returns ErrLate during the takeover too. What is left of it travels with the try, as a
// protocol.Limit, so that the coordinator does not begin the change later either.
//
// # Files
//
//   - volume.go, files.go, snapshots.go, locks.go: opening images; namespace calls; file locks
//   - image.go, request.go, local.go: reads and writes, on the device or through the image's file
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
// Follow attaches each image to the new coordinator while I/O continues under the old view, swaps
// the views, and acknowledges the term after the last image. From its start, messages of older
// coordinators are refused (EpochOrder), and recalls of the new one apply to the old view too. An
// unanswered call is repeated, marked as a retry, once its image is attached. An image that could
// not be attached, or was paused, is stale: all its I/O waits.
//
// The caller aligns buffers for direct I/O and leaves them to the Image until done is called. It
// closes images before the Volume, and the Volume before the Engine, coordinator and Device.
//
// # Holes
//
// A node reports a range as a hole only while it holds a grant that says so. A range that is being recalled, and all of
// a paused image, may be receiving data. GET LBA STATUS, SEEK_DATA and exports then ask the coordinator. If the
// coordinator does not answer, and always for EXTENDED COPY, such a range counts as data.
//
// # Memory for layouts
//
// [LayoutCache] explains why a node may forget grants. Idle windows are evicted least recently used first. Grants go to
// all nodes, whichever node has asked, so the last eighth of the limit is reserved for windows that this node uses.
//
// Beyond the limit, an open image may cache an additional 32 extents per window. A window is 1 GiB, or larger in an
// image above 4 TiB.
//
// # Late writes
//
//   - Every change carries its deadline and abort flag through all queues, including the coordinator's. Both are
//     checked after each wait. A late change gets BUSY, and a host that is still connected resends it. For a local
//     program, the node retries with new deadlines for up to 60 s.
//   - Deadlines travel on the coordinator's clock, which nodes read from ping replies, so time in the network counts. A
//     change that arrives without a deadline gets 1 s.
//   - Time stops counting once a change holds its range exclusively and no other node has a grant there, because newer
//     writes then wait for the change.
//   - An abort or the end of a session drops waiting changes and closes the stream that carries them. An unanswered
//     redirected change fails, and its abort completes, only when the coordinator has ended it or has been replaced. A
//     node that is cut off, paused or without a coordinator waits for the attempt's deadline instead. Either wait is
//     limited to 60 s, except during an array pause.
//   - A write that stalls after its submission blocks later writes and unmaps of its range on all nodes. Package
//     protocol has the rules, in stall.go.
//
// # Retries
//
// COMPARE AND WRITE runs once, because the coordinator keeps its result for retries. If the result is lost with the
// coordinator, the host gets HARDWARE ERROR (04h/44h/00h) and must read the block. Linux would repeat an ABORTED
// COMMAND, which would then miscompare against its own write. The same error can occur if the disk stalls for more than
// 60 s while the command is at the coordinator.
//
// Metadata changes also run once. The coordinator remembers 16,384 request keys, and stores the last 64 in
// trusted.lunar.done for its successor. An older retry fails with an unknown outcome.
//
// A plain write may run twice if the coordinator's reply is lost, or outlasts the wait in OrphanAfterAnswers. It can then
// overwrite another host's newer write, as on an array whose controller fails.
package volume
