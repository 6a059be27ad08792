// Package coordinator serves a volume on the node that has it mounted. This package is the core: it grants and recalls
// the layouts of open images, and executes the I/O that holders may not do directly, which is whatever allocates, frees
// or unshares blocks, or must be atomic. Every other subject is a package below internal, with its own state and
// invariants. Those packages never import the core, and share only the lock of the namespace with it.
//
//   - coordinator.go, term.go: assembling the parts; the start and end of a term
//   - calls.go, parts.go: the calls that the parts serve, for nodes and for services
//   - hosts.go, lent_image.go: all that the parts can do with open images
//   - open.go, imageset.go, image.go, range_locks.go: open images, their layouts and their changes
//   - local.go, addresses.go, demand.go, recall.go, withhold.go, unshare.go: grants and recalls
//   - delegation.go, delegation_mark.go, cached_blocks.go: what the nodes' read caches may keep
//   - cold_image.go, load.go, layout_forget.go: layouts that are not known yet, or not any more
//   - redirect.go, write.go, bytes.go, copy.go, cas.go, resize.go, thick_unmap.go: blocking I/O
//   - carrier.go, batch.go, unit.go: I/O on lanes; first writes, which fill their allocation units
//   - commit_group.go: UNMAPs that share a commit
//   - limit.go, places.go, stalls.go: changes that are late; locks that are kept for their retries; stalled writes
//   - cowfork.go, claims.go: blocks that XFS may move when they are overwritten, or may not
//   - clones.go, chain_*.go: what a change owes to the snapshots of its image; reads of a stub
//   - audit.go, invariants_*.go: checks against FIEMAP, under the build tag invariants
//
// These invariants make direct access safe next to a mounted file system:
//
//   - FilesWhereMounted: holders in this process use the images' files (local.go).
//   - CommitBeforeAnswer: allocating writes are durable before they are answered (batch.go).
//   - GrantOnDemand: other nodes are granted a region when they first need it (demand.go).
//   - CommitBeforeGrant: fdatasync precedes the grant of an extent (image.refresh).
//   - RecallBeforeChange: a change runs once every holder has returned its range (image.change).
//   - ForgetBeforeChange: a local holder's address of a block ends before that block moves (addresses.go).
//   - DelegatedStays: a delegated block neither changes nor moves before a recall (delegation.go).
//   - MarkBeforeDelegation: a later term learns that other nodes may hold delegations (delegation_mark.go).
//   - RemoveBeforeChange: a change first removes its blocks from this node's read cache (cached_blocks.go).
//   - BlocksStay: a block that an overwrite could move is not granted for writing (cowfork.go).
//   - NeighboursStay: a fill rewrites only blocks that nobody else can write meanwhile (unit.go).
//   - CloneBeforeChange: a snapshot in progress gets a range before it is changed (clones.go).
//   - SaveBeforeChange: a chain gets a unit before it is changed or granted for writing (chain_save.go).
//   - ReadsStayGranted: other nodes keep their read access through a snapshot, so a later change
//     still recalls it (image.publishShared).
//   - LoadBeforeChange: the extents of a range are loaded before its data changes (load.go).
//   - RecallBeforeDescribing, FailedIsNotForgotten: a layout may forget ranges to save memory (layout_forget.go).
//   - NoFalseHole: before content is dropped for being a hole, NextData confirms what FIEMAP has said (resize.go, and
//     packages reflink and compare).
//   - ExclusiveWrite, NoLeak: only written, unshared extents are granted for writing. Preallocated
//     blocks stay unwritten and read as zeroes (firstWriter.preallocate).
//   - Atomic: the range of a COMPARE AND WRITE is withheld until it is idle (cas.go).
//
// The core also relies on these, which the named packages explain: EpochOrder (term), Once (mounted), MapBeforeUse
// (extentmap), CommitBeforeReuse (claims), TargetTells (reflink) and SoleWriters (departure).
//
// A term ends with Handover, even with images open, or when the volume fails on this node. Every
// call then gets ErrStaleEpoch, and its caller waits for the next coordinator.
//
// The caller supplies an epoch greater than all earlier ones of the volume, ensures that no other
// node has it mounted, and calls from goroutines that may block. It closes every image before the
// Coordinator, unless it hands over, and the Coordinator before the Device.
//
// appliance/docs/development/coordinator.md has the design and a drawing of the parts. See also snapshots.md and
// large-images.md there.
package coordinator
