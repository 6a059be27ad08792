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
//   - internal/catalog, change_turns.go, suspend.go: how namespace changes are made, retried and suspended
//   - origins.go, recovered.go: the images that a repair has moved to lost+found, and how they find their way back
//   - departure.go, snapshot_move.go: an image that moves to another volume
//   - extents.go, progress.go: walks over the extents of whole files; the progress of long work
//   - internal/chain, chain_*.go: copy-before-write snapshots
//   - thick_reserve.go, thick_shortage.go: the space that thick images need after a snapshot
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
//   - EpochOrder: a call of another epoch or an ended term is refused (termState.enterEpoch).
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
// # Blocks that move
//
// Another node writes a granted block at its address on the disk, while the coordinator writes the block through the
// file. If the coordinator's overwrite moved the block, the node would keep using a freed block, which may soon belong
// to another image. FIEMAP does not show when a block can move, so the cases below are taken from the write paths of
// Linux 6.1 and 6.12. A block is granted for writing only if it provably stays in place (BlocksStay). cowfork.go
// explains XFS's spare blocks.
//
//   - XFS copies a shared block on write, whether a snapshot, a clone, cp --reflink or deduplication has shared it, and
//     even within one file. Such a block is granted for reading only.
//   - Once the block's other owner is gone, XFS overwrites the block in place, but a crash can bring that owner back.
//     The block is granted for writing only after a commit.
//   - The same danger exists while the other owner is giving the block up by a write, UNMAP, EXTENDED COPY,
//     defragmentation or resize. These operations claim their blocks until they are committed (claims.go). A file that
//     is being deleted or replaced is kept open until the commit.
//   - With a missing or large cowextsize, XFS leaves spare blocks around each copy, 32 by default. The coordinator sets
//     cowextsize to one block when it creates or opens an image.
//   - An extent size hint, from qemu-img create or from the folder, has the same effect, and the larger hint applies.
//     The hint is removed from new and empty files, but cannot be removed from a file that has blocks. While such a
//     file shares any block, all its writes are first writes. Afterwards the next write to each block is a first write.
//   - A copy on write that fails, as on a full volume, leaves its spare blocks for minutes. The next write to each
//     block of the range is a first write, even if the image was closed in between. After an UNMAP, XFS would pad a
//     partial write of such a block with the failed write's data, so the coordinator writes the whole block.
//   - Resizing a closed file copies a shared, partial last block according to the file's own hints. The whole file is
//     then treated like the range of a failed copy.
//   - With always_cow, an option of debugging kernels, XFS copies every block on write. Nothing is granted for writing.
//   - In a file with shared blocks, XFS passes a write of a partial block through the page cache. The coordinator
//     writes whole blocks where it can, and otherwise recalls the page and evicts it.
//   - Holes, preallocated blocks and delayed allocations need a first write, also beyond the end of the file.
//   - ext4 moves inline data from the inode to a block when the file grows. Inline data is never granted.
//   - Realtime and zoned files, DAX, ext4's data=journal, encryption and fs-verity keep the data elsewhere or in
//     another form. Such a file is refused, with advice on how to convert it.
//   - Hard links give a file several names. An image is identified by its inode, so all its names share its grants.
//   - UNMAP, EXTENDED COPY and defragmentation free or replace blocks, and therefore recall them first.
//
// ext4 has no copy on write, and moves a written block only on request. No other program can make such a request to
// either file system, because no path leads to the mount.
//
// # Allocation units
//
// unit.go and fill_log.go explain how a first write fills its allocation unit. XFS's cowextsize cannot serve that
// purpose, because its spare blocks would move granted blocks. A fill is safe in a crash: XFS maps the new blocks after
// it has written them, so a neighbour has either its new block or its old block. The old block is intact, because its
// other owner does not overwrite it before the fill is durable (CommitBeforeReuse).
//
// Writes of partial blocks and COMPARE AND WRITE fill their units too. These changes do not:
//
//   - a write while less than 64 MiB is free, or whose unit cannot be read or written;
//   - an append, because appends are contiguous anyway;
//   - UNMAP and EXTENDED COPY, which can split a unit, because the host asks for exactly that space;
//   - a write to a file that has an extent size hint and shares blocks, because every write would pay for a fill.
//
// The default of 64 KiB is the largest unit with which an incremental backup of 64 KiB runs reads at most twice the
// changed data. A first write is slower than with 4 KiB, but the unit's other blocks then need no first write. Reading
// a MiB of such extents takes 16 disk requests. Filling two units at once in heavily rewritten regions leaves a third
// fewer extents, but snapshots hold a quarter more, and sequential reads are not measurably faster. Deeper queues,
// read-ahead and submission by kernel workers do not help these reads either, during which the CPUs are mostly idle.
// appliance/docs/reference/figures.md compares the unit sizes.
//
// # Slow disks
//
// A recall waits for the holder's I/O in its range, and is repeated every 2 s. A node that does not answer is fenced
// after Options.RecallTimeout. A node that reports I/O still at the disk gets Options.SlowDiskTimeout, within which
// Linux gives up a SCSI command. A snapshot gives up after maxQuiesce, or after twice that time if it first had to wait
// for a change, and lets I/O to the rest of the image continue. places.go explains how late changes still make
// progress.
//
// # Reflink snapshots
//
// A snapshot's instant is the moment at which the layouts of all its images are recalled and marked as shared. The
// snapshot is answered one commit later, and is unfinished until its files are cloned (clone.go, clone_pledge.go). A
// read of an unfinished snapshot clones its own range first, as a write to the image does. If a range cannot be cloned,
// as on a full volume, an answered snapshot is kept and the write fails; an unanswered snapshot fails instead. Clones
// and reverts work in the same way, but are answered only when they are complete.
//
// A snapshot moves no block, so other nodes lose only their write access. The grant that ends the recall withholds the
// whole image, and has a flag that lets a node keep its extents for reading. A node that ignores the flag is therefore
// safe. The regions still count as granted, so a first write recalls its region (ReadsStayGranted). Further grants are
// read-only until the image is cloned. After a failed recall, the nodes keep nothing.
//
// A coordinator discards unfinished snapshots if their images may have changed in violation of TargetTells. That is the
// case if the volume comes from another cluster or from a term that did not follow the rule, if the volume was just
// added or its disk replaced, after a repair that writes, and if an image's seal is broken (seals.go).
//
// Only the units that are written are unshared. XFS takes the file's lock twice for each such write, which bounds their
// rate; more writers would only contend for the lock.
//
// # Overwrites of an image that has a reflink snapshot
//
// On the coordinator these overwrites are about a quarter slower, even where the blocks are no longer shared. Nodes
// that write by layout are not affected. io_uring first tries a write without blocking, and XFS refuses that attempt
// for every file with the reflink flag: xfs_direct_write_iomap_begin returns EAGAIN if imap_needs_cow, which for a
// write tests only that flag. Each write therefore goes to a worker thread, in Linux 6.1 as in 7.3.
//
// Some thread must be able to block. To learn that a block is not shared, XFS locks the inode exclusively, locks the
// allocation group's header, and searches the reference count tree, which it may have to read from the disk. fio loses
// nothing with native AIO only because fio itself blocks. The thread switch costs the same whichever thread takes the
// write, so these alternatives were rejected:
//
//   - IOSQE_ASYNC skips the first attempt, but brings no clear gain.
//   - With one worker per lane, one locked file or one flush would delay the writes of all LUNs.
//   - Native AIO from one thread, with completions through an eventfd, brings no gain.
//   - With native AIO from the lane, all the lane's LUNs and deadlines would wait for a clone, the log or a dead path.
//   - Linked requests run one after another, at a queue depth of 1.
//   - The coordinator cannot write by layout, because the kernel may refuse writes to a mounted device.
//
// # Long work
//
// An image can have millions of extents, and visiting them all takes seconds or minutes. No lock of a volume or node is
// held across such work. The work waits only for its own image, and runs in steps that the end of the term can
// interrupt. A file with at most filesystem.FewExtents extents is handled in one step.
//
// Only XFS's first read of an extent map cannot be divided (extent_maps.go, cold_image.go). A non-blocking read shows
// whether the kernel already has the map. Nodes attach to a cold image and acknowledge the term at once. Their I/O to
// cold images waits on the node, where it takes at most half of the volume's queue. If only the map of an unfinished
// snapshot is unreadable, only changes fail. A handover releases the term whether it awaits or interrupts a read, so no
// node is fenced.
//
// While an image is being loaded (load.go), a write, a grant or a query for holes loads its own range first. The file
// counts as sharing blocks meanwhile, because one shared block anywhere changes how XFS writes the others. That state
// ends if no block was loaded as shared and no write has passed through the page cache. An image with more than
// maxFlagExtents may keep its reflink flag. It is overwritten in place only in whole blocks of 4 KiB, unless the kernel
// reports that the flag is clear, as Linux 6.14 and later do.
//
// A large file is deleted through the trash of package filesystem, which the next coordinator continues to empty. The
// trash frees no block of a file that has another name or is still open.
//
// A resize locks only its own image, which it opens if necessary. A large image cannot be attached while it shrinks. It
// is truncated in steps, and only the last step carries the call's key, so a retry continues the work. A shrink that is
// never completed leaves an intermediate size, with all data below that size. Punching holes in steps would instead
// hide the loss behind the old size.
//
// UNMAP, defragmentation and the counting of extents work in steps, because XFS locks the whole file for each call.
// After a recall, local holders get their layout back in grants of 4,096 extents, because the lanes need the same lock.
// EXTENDED COPY locks and recalls only its two ranges.
//
// A snapshot locks the namespace until its instant, so that closed images stay closed. It waits for running changes
// before it takes that lock. Two waits remain under the lock: up to maxQuiesce for a node's layouts or for a change
// that has just begun, and the wait that ReplaceImage describes. A revert does not take its node's change lock, which
// every attach needs. Instead the coordinator refuses to replace an image that any node has opened in the meantime,
// even if the image is closed again.
//
// A node that reconnects waits for its earlier calls, and answers no recall meanwhile. Calls that read all extents
// therefore stop when they are cancelled. A clone continues, and its retry waits for it by the request key. Waiting
// nodes sample the step counters of progress.go, so that their timeouts count only the time without progress.
//
// Long work suspends the timeouts of backups, replicas and in-place restores. During a backup's comparison or an
// in-place restore's swap, only work on the same image suspends the timeout. During other steps, any such work on the
// volume suspends the timeout, so a hung step fails later on a busy volume. Reading an extent map suspends a timeout
// for up to 200 s per million extents.
//
// # Lists and comparisons
//
// A list reads extents only within a fixed budget. Both the inodes' counts and the extents actually returned must fit,
// because XFS splits an extent wherever a part of it is shared. A list never starts background work, so polling costs
// the same at any size. An unknown figure is reported as the snapshot's full size, because scripts delete snapshots
// that show 0. Figures from an earlier measurement have their own fields. Nodes of older releases get exact figures,
// since they also use them to refuse moves. A deletion without force never relies on a measurement: see HasExclusive.
//
// All comparisons go through compareVersions. Their results are exact and independent of the load, because a hole that
// counted as data would take space in every copy, and a resumed backup needs the same plan.
//
// A range of a comparison takes 24 bytes, and several times as much while a list grows or is sent to another node. A
// replica's transfer plan or a backup's export adds up to 64 bytes per range.
//
// The limit on a comparison's ranges does not cover the sum of several images or jobs:
//
//   - `snapshot diff` keeps the changes of one image.
//   - A move keeps the changes of one image, and in its first pass all the image's data ranges.
//   - A replica keeps the changes of all its images, and without a common point all their data ranges.
//   - `backup run` keeps the changes of the image that it is saving and the data near them, or for a full copy all its
//     data.
//   - `backup begin` keeps both complete lists for all its images until it ends.
//
// Because they are exact, the lists of ranges grow with the number of changes.
//
// # Background defragmentation
//
// The search for fragmented images reads only inodes. A pass first computes its gain, within the rate limit and without
// opening the image. It then allocates up to maxPassWindow at a time, and continues only if that halves the extents.
// Unwritten blocks that are contiguous with their neighbours are filled in place, so a thick image does not move.
// Filled blocks count as changed in the next comparison. Moving blocks sets the reflink flag, which the pass clears at
// its end for up to maxFlagExtents.
//
// The attribute trusted.lunar.defrag holds the offset of an unfinished pass, or the number of extents after the last
// pass. It only saves work, and so needs no commit.
//
// Where snapshots are compared by block addresses (isCompared), a pass moves only blocks that differ already. The pass
// does not find the backup and replica snapshots of a renamed image, which keep their old path, nor the clones of a
// move or of a promoted replica. The next increment of such an image can grow by the blocks that were unshared or
// filled.
//
// A pass never starts a long read of an extent map, which it could not interrupt. If a recall exceeds maxPassWait, the
// pass leaves the image alone for ten minutes, and the recall continues only while a holder is silent. A failed write
// of a pass changes no content, so it ends the term only if the disk does not answer.
//
// Every ten minutes (daily on ext4), the coordinator selects fragmented images whose extents average under 16 MiB and
// can be reduced by a tenth. It leaves 20% of the volume free, and waits during backups and repairs; `volume show`
// gives the reason. After an error, it skips the image for a day, or all images if a thin LUN was full. After a
// timeout, it skips the image for ten minutes, and after finding file system damage, all images for a week. Each
// finished image logs image.defragmented. The coordinator skips:
//
//   - images with an extent size hint, very fragmented unmapped images, and XFS without reflink;
//   - from Linux 6.14, never-shared images of up to 262,144 extents that would keep over 32,768;
//   - shared and unwritten blocks of images that have reflink snapshots, or were reverted since their last backup or
//     replica point.
//
// A linked clone can grow to twice its own data, or eight times if written in small units. Unwritten blocks can become
// zeroes that count in the next incremental backup. All I/O of the image pauses briefly at the start and end. In
// between, I/O waits for the 8 MiB being rewritten, and the coordinator writes more slowly until the image is finished.
// The image's ctime changes, but not its mtime. ext4 writes each byte up to three times.
//
// # Memory for layouts
//
// A layout saves memory by forgetting ranges (layout_memory.go, layout_forget.go). Marking written blocks as shared
// would shrink it too, but a large working set would then pay for first writes forever. volume.LayoutCache describes
// the holders' side.
//
// Other nodes still read a forgotten range directly, but a write first revokes direct access to the affected MiB and
// reloads its extents. While the layouts exceed the limit by at most 1 MiB, eviction runs only every 2 s.
//
// Beyond the limit, each open image may cache an additional 512 extents.
//
// # Durability
//
// A flush through a node with direct I/O reaches only the disk's cache, not the coordinator's log. Every change to the
// file system is therefore committed before it is acknowledged: a first write, UNMAP, a WRITE SAME that unmaps, and
// EXTENDED COPY. The rule also applies to a single node, whose log is not flushed when lunard is killed.
//
// # Reasons for the invariants
//
//   - FilesWhereMounted lets Lunar work on kernels that protect mounted devices from writes.
//   - ExclusiveWrite: a raw write would be lost in an unwritten extent, and would change a snapshot in a shared extent.
//     Only extents inside a file are granted.
//   - CommitBeforeAnswer and CommitBeforeGrant concern changes of extents. Overwritten data may wait for a flush.
//   - GrantOnDemand: redirected I/O triggers the grant of its 1 GiB window, except for 1 MiB regions with an allocation
//     in the last 0.5 s. Allocation in an ungranted region needs no recall.
//   - Images use O_DIRECT. A partial block that must pass through the page cache is evicted before its region is
//     granted again.
//
// Tests build with the tag invariants. The coordinator then compares its layouts and grants with FIEMAP at each change
// and once a second. It panics if they differ, or if a granted range changes.
package coordinator
