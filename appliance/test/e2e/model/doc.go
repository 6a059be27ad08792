// Package model tests a cluster against a model that knows each sector.
//
// Workers run a seeded mix of operations through three nodes with kernels of their own, while one
// fault follows another. Each change is entered into the model before it is sent, and all that the
// cluster returns is compared with what the model allows:
//
//   - An acknowledged change stays, flushed or not, whichever node fails: the LUN's cache outlives the nodes.
//   - A blackout cuts the power of all nodes and of the LUN, which loses unflushed writes. A change must survive it if
//     it had FUA, if the write cache was off, or if a later SYNCHRONIZE CACHE of its image has succeeded through any
//     node. So must the work of each management call. Other sectors may hold any content since their last such change.
//   - A node's state disk loses unflushed writes at each power cut of that node. The test logs what was discarded.
//   - After a change that failed or was aborted, a sector may hold the old or the new content, until
//     a later change of it is acknowledged. From then on it may hold neither.
//   - That also holds for a write that stalls in the disk while its host changes paths: see lateWriteFault.
//   - A host gets a medium error only from a bad sector, or if the disk of its node or of the coordinator has failed a
//     request during that command.
//   - A LUN reset through any node ends the changes that all nodes have received.
//   - A read may see a change that runs beside it. Two changes of one sector never run at once, so a
//     write that the cluster repeats (design.md, "Retries") cannot be told from one that ran once.
//   - A hit in a node's read cache obeys the same rules. Checks of what is on the disk also read with FUA.
//   - A snapshot, clone or restore point shows all its images at one instant, and never changes.
//   - A pinned restore point outlasts its retention, and a host reads the same content when the point is mapped.
//   - Snapshots of both formats obey the same rules, also through a conversion. No snapshot is ever damaged.
//
// In every run, the allocation maps must match too, as must the final files when they are read without Lunar. No daemon
// may crash, no healthy node may be fenced, and every kind of operation must succeed at least once. More than half of
// the non-coordinators' writes must be direct. Each node with direct access must have hits in its read cache before the
// workers start, and in TestModel also beside them.
//
// LUNAR_SEED chooses the operations and faults, but not their timing, so reproducing a failure may take several runs.
// LUNAR_MINUTES sets the duration, and LUNAR_FAULTS the faults to choose from, as in "kill,power". With LUNAR_MINUTES,
// TestModel and TestImageMoves use the product's default timings; LUNAR_LEASE sets another lease.
//
// TestReplication runs the same workers at one of two sites, and compares what the other has with the model: see
// standbyOracle. TestReplicationOnOwnKernels does so with direct I/O.
//
// TestImageMoves runs the hosts on two volumes, between which all images move to and fro: see movingRun.
//
// TestModelOnMirror has the volume on the local disks of two of the nodes, and adds mirrorFaults. It excuses no medium
// error and no write lost with a cache, and demands equal copies after each fault.
//
// # Adding an operation
//
// Write a method of worker, and add a row to operations. The method changes sectors through
// worker.change, and compares them through worker.read or, for a copy of images, copyWindows. It returns
// errSkipped if it found nothing to work on, and a setback if the cluster declined for a reason that
// a fault explains. Any other error fails the test, as does a row that never succeeds.
//
// An operation that takes the whole volume away has the role administrator, and a time in worker.administer.
// It runs alone between two faults, and only with LUNAR_MINUTES.
//
// A new fault is a row in faults. Three faults open every run, regardless of LUNAR_FAULTS. A long run on a shared
// LUN then has a blackout.
//
// # Long runs
//
// With LUNAR_MINUTES, disk errors must hit a read, a write and a flush. Every two minutes the volume is ejected,
// checked without Lunar and added again; every other eject is forced. It must keep its data, snapshots, identities and
// settings, and its next backup must be incremental. After three quarters of the run, its disk is erased beneath the
// mapped LUNs and restored from a backup.
//
// Two more faults take part, except on a mirror. Each damages an image of its own, so the other workers get no excuse.
//
//   - repair: a folder loses its block while the volume is offline. `volume repair` runs under load, or every third
//     time xfs_repair runs by hand. After `image recover`, all images, snapshots and restore points must match, no
//     snapshot may be damaged or unverified, and the recovered image's next backup must be incremental.
//   - bad-sector: a sector beneath two snapshots fails each read until it is written. No other sector may fail, in the
//     image or in a snapshot. Changes of the sector and of the blocks beside it must succeed, as must the next backup.
//
// A run of more than five minutes, or with LUNAR_FAULTS, goes on until it has had those of repair, bad-sector,
// blackout and late-write that take part.
//
// # Demands on image moves
//
//   - No move fails. The image and its snapshots, with their times, end on one volume only.
//   - Hosts stay logged in and see the same LUNs, identities and reservation. Only a fault or another host may cause a
//     unit attention or a failed command.
//   - Three registered hosts count in one sector by COMPARE AND WRITE. No step is won twice or lost, and no other host
//     can write there.
//   - Each emptied volume gets its space back and has no stray file.
//   - Ten moves complete for each minute of LUNAR_MINUTES. A slow machine gets up to three times as long for them.
//
// # Demands on replication
//
// A long run reverses the roles eight times, four of them while a coordinator is killed, and takes about 35 minutes.
//
//   - A point shows all images, with their sizes, at one instant, and never changes.
//   - That instant precedes neither an earlier reading nor the start of a successful `replica run`.
//   - No write is missing that is older than the lag that either site has reported.
//   - An unplanned failover yields such an instant. The old site becomes stale and keeps its writes, after
//     `replica release` as a point.
//   - Some points arrive at a non-coordinator. With own kernels, a fifth of those nodes' writes are direct.
package model
