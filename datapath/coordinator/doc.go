// Package coordinator serves a volume on the node that has it mounted. It owns the namespace,
// grants and recalls the layouts of images, and executes the I/O that holders may not do directly:
// whatever allocates, frees or unshares blocks, or must be atomic. Package filesystem provides the
// mount, and package protocol the state machines.
//
//   - coordinator.go, term.go, termstate.go: start, barrier and end of a term
//   - owner.go, fence.go, failure.go, outage.go: the owning cluster; silent nodes; a failed volume; a paused array
//   - open.go, load.go, imageset.go, image.go: open images, their range locks and layouts
//   - extent_maps.go, cold_image.go, locked_files.go: XFS's slow first read of a file's extent map
//   - local.go, demand.go, recall.go, withhold.go, unshare.go: grants and recalls
//   - layout_memory.go: the memory of layouts
//   - cowfork.go, claims.go: blocks that XFS may move when they are overwritten, or may not
//   - audit.go, invariants_*.go: checks against FIEMAP, under the build tag invariants
//   - redirect.go, write.go, bytes.go, copy.go, cas*.go: blocking I/O
//   - limit.go, places.go: changes that are late, and the locks that are kept for their retries
//   - stalls.go: passing stalled writes on to all nodes, under the rules of protocol/stall.go
//   - carrier.go, batch.go, aio.go: I/O on lanes; batches of allocating writes
//   - unit.go, fill_log.go: first writes fill their allocation units, which bounds the extents
//   - namespace.go, resize.go, files.go, xattr.go, disk_identity.go, locks.go: calls on images and files
//   - internal/catalog, change_turns.go: how namespace changes are made and retried
//   - origins.go, recovered.go: the images that a repair has moved to lost+found, and how they find their way back
//   - departure.go, snapshot_move.go: an image that moves to another volume
//   - extents.go, progress.go: walks over the extents of whole files; the progress of long work
//   - device_users.go: what a range of the device belongs to
//   - internal/chain, chain_*.go: copy-before-write snapshots
//   - thick_*.go: the space that thick images need after a snapshot, a clone, a discard or a resize
//   - version_cursor.go, change_guide.go: the extents of images and snapshots of either format, for comparisons
//   - snapshot*.go, clone*.go, defragment*.go, crowded.go, trim.go, trash.go: snapshots and maintenance
//
// These invariants make direct access safe next to a mounted file system:
//
//   - FilesWhereMounted: holders in this process use the images' files (local.go).
//   - CommitBeforeAnswer: allocating writes are durable before they are answered (batch.go).
//   - GrantOnDemand: other nodes are granted a region when they first need it (demand.go).
//   - CommitBeforeGrant: fdatasync precedes the grant of an extent (image.refresh).
//   - RecallBeforeChange: a change runs once every holder has returned its range (image.change).
//   - ForgetBeforeChange: a local holder's address of a block ends before that block moves (addresses.go).
//   - BlocksStay: a block that an overwrite could move is not granted for writing (cowfork.go).
//   - CommitBeforeReuse: a shared block is overwritten only once its other owners have durably
//     given it up (claims.go).
//   - NeighboursStay: a fill rewrites only blocks that nobody else can write meanwhile (unit.go).
//   - CloneBeforeChange: a snapshot in progress gets a range before it is changed (clone.go).
//   - SaveBeforeChange: a chain gets a unit before it is changed or granted for writing (chain_save.go).
//   - ReadsStayGranted: other nodes keep their read access through a snapshot, so a later change
//     still recalls it (image.publishShared).
//   - LoadBeforeChange: the extents of a range are loaded before its data changes (load.go).
//   - RecallBeforeDescribing, FailedIsNotForgotten: a layout may forget ranges to save memory (layout_forget.go).
//   - MapBeforeUse: nobody waits for an extent map with a lock or a range held (extent_maps.go).
//   - TargetTells: a successor sees in a snapshot's file what it still lacks (clone_pledge.go).
//   - NoFalseHole: before content is dropped for being a hole, NextData confirms what FIEMAP has said (clone.go,
//     resize.go, confirmHoles, FindData).
//   - ExclusiveWrite, NoLeak: only written, unshared extents are granted for writing. Preallocated
//     blocks stay unwritten and read as zeroes (image.preallocate).
//   - EpochOrder: a call of another epoch or an ended term is refused (termState.EnterEpoch).
//   - Once: a file keeps the key of the call that made it, which a retry looks for (catalog).
//   - SoleWriters: an image departs only if nobody has opened it since its holders were named (departure.go).
//   - Atomic: the range of a COMPARE AND WRITE is withheld until it is idle (cas.go).
//
// A term ends with Handover, even with images open, or when the volume fails on this node. Every
// call then gets ErrStaleEpoch, and its caller waits for the next coordinator.
//
// The caller supplies an epoch greater than all earlier ones of the volume, ensures that no other
// node has it mounted, and calls from goroutines that may block. It closes every image before the
// Coordinator, unless it hands over, and the Coordinator before the Device.
//
// The design is in appliance/docs/development/: coordinator.md, snapshots.md and large-images.md.
package coordinator
