// Package gate stands between the kernel's md RAID1 and the copies of a mirrored volume, so that md cannot acknowledge
// a write that a current copy lacks.
//
//	XFS → front → md RAID1 ┬ nbd → gate → copy server → local disk
//	                       └ nbd → gate → mutual TLS → copy server → another node's disk
//
// A copy is a disk of a node. A leg is the nbd device through which md reaches a copy, and a gate serves one leg for one
// term. A session is a gate's connection to a copy server. The record, in the cluster database, names the current
// copies, and after a crash their followers (rule 10). To drop a copy is to write the record without it, on condition
// that the term still lasts.
//
// # Guarantees
//
//   - Every acknowledged write is durable on every copy that the record names. It is lost only if its sector is
//     destroyed on all of them.
//   - A read returns the last acknowledged write, a later write, or an error.
//   - A sector that was read in this term, with no write in flight or begun since, is equal on all current copies.
//
// A discard leaves a sector undefined. Other programs must not fail or disconnect a leg. A write can stay unreadable if
// it would split an entry of a full bad-block log. If no current copy can read a sector, a follower supplies it, and
// may lack a write that was read but never acknowledged.
//
// A dropped copy is never used for a repair, and its resync passes unreadable sectors on to it. The bitmap has one bit
// for each chunk, so the disks do not show which sectors of a dirty chunk that copy has missed.
//
// # Rules of gates and copy servers
//
//  1. DurableWrites: a copy server answers a write only when it is durable. Legs report no write cache, because md
//     ignores the errors of flushes.
//  2. RecordBeforeError: a gate fails a request only after its copy has been dropped, and then fails every request. A
//     write error or a broken session starts the drop, and the requests wait for it. Only a read's medium or checksum
//     error goes straight to md, which repairs the sector from another copy. If that error could fill md's bad-block
//     log, the copy is dropped first where possible, because md would fail the leg by itself. A read counts as a medium
//     error too if it fails again with EIO while another place is readable, or on the last current copy if it keeps
//     failing while probes succeed.
//  3. RecordBeforeSkip: if md does fail a leg by itself, writes that it has already admitted skip that leg. So after
//     receiving a write and before forwarding it, a gate checks that md still writes to every other leg that may be
//     current. If md does not, the write waits until that copy has been dropped.
//  4. BitBeforeData: md can submit a write while another thread is still storing its bitmap bit, and a later resync
//     would miss that write. So a write to a leg that may be current waits until its bit is durable on all such legs.
//     If no bit arrives, the record first marks the bitmap as incomplete. That happens for md's repair of a medium
//     error, and when waiting writes take all of a leg's tags. An older image of the bitmap can still be on its way to
//     another leg and clear the bit there, so only the written copy is sure to have it. A returning copy's bits are
//     therefore merged into the array's.
//  5. SlowIsNotLost: a request that exceeds its timeout starts a drop too, but the session goes on until the drop has
//     been recorded. The timeout counts from the forwarding, and anew from each answer to a request ahead of it, up to
//     a bound. The last current copy is never dropped. Its gate waits, and for a bounded time repeats failed requests
//     and replaces a broken session. A discard is answered only when it has ended or its copy has been dropped, because
//     md ignores its errors.
//  6. FenceAtCopy: a copy server admits a session only if the database confirms its term, and only after all I/O of the
//     previous session has ended, even that of a previous process. Admissions do not overlap.
//  7. FailClosed: a request that can neither succeed nor be failed under rule 2 is never answered, and the term must
//     end. Even an error of md's last leg could be acknowledged, if a copy that was dropped since had stored the write.
//     Legs have no timeout, so a dead gate stalls I/O. They are disconnected only after lunard and then the gates have
//     been killed: md may report those writes as done, but no host hears of it and nothing more reaches a disk.
//
// # Rules of the coordinator
//
//  8. OnlyCurrent: only a node with a current copy wins a term. It waits until its predecessor can no longer read.
//  9. OpenOrDrop: the coordinator tries to open a session with every current copy before it reads a superblock. It
//     drops the copies that it cannot use before it assembles the array, but only once it has found one that works.
//  10. UncleanHasOneSource: copies stay current together only if all their superblocks show the same orderly stop.
//     Otherwise an unacknowledged write may be on one copy only, and XFS could replay a log record that the other copy
//     lacks. So one copy stays current, if possible the coordinator's, and the other working ones become its followers.
//     A follower has every acknowledged write, the gates treat it as a current copy, and md repairs the source from it.
//     It cannot win a term, and is added by rule 11 once md has resynced the chunks that any of their bitmaps marks, or
//     all chunks under rule 12. It stays a follower through further crashes, until it is added or dropped.
//  11. AddLate: a copy becomes current only after these steps. Rules 3 and 4 begin to cover its leg. md's writes are
//     drained, since an earlier one may have reached that leg ahead of its bit. md writes the superblocks, so that the
//     copy's is durable. Then its gate must never have failed, md must call it in_sync, and its own superblock and
//     bad-block log must agree. The superblock alone is not enough, since md never updates that of a failed leg. The
//     addition is conditional on the term, and on the revision that was read before those steps. Every drop writes the
//     record, even that of a copy which is not current, so a late addition fails.
//  12. FullUnlessCovered: a copy is added by bitmap only if the bitmap covers all its differences. The record marks the
//     copies that are not current for a full resync when an administrator chooses a copy, another copy is added, or a
//     term with an incomplete bitmap ends without an orderly stop. After any crash it also marks a copy whose resync
//     had begun, because rule 4 did not cover that leg. The mark stays until the copy is current, and each attempt
//     gives the copy a spare's superblock. A copy that has missed a grow or has bad blocks needs a full resync too, as
//     does one whose resync was interrupted, if its source has bad blocks. No resync begins while a gate is failing,
//     because it makes its target incomplete at once. A lost bitmap is rewritten with all bits set before its leg is
//     attached. A resync that md gives up is reported, and not repeated in that term.
//  13. RestoredKnowsNothing: a restored database names no current copy. All copies must then be reachable, and the
//     complete copy with the highest event count wins. An administrator must choose if two copies have run alone, if
//     another copy may have been filled from a later one, or if copies tie without the same orderly stop. The same
//     holds whenever the winner lists a member without the same orderly stop: that member may have stored further data,
//     and never the winner's last superblock. Two copies with the same number count as having run alone.
//  14. RemoveByDrop: only the coordinator removes a current copy, by a drop. A working disk is replaced by adding the
//     new copy first. Within one node, the write that adds the new copy (rule 11) also removes the old one.
//  15. NoBareCopy: reads go through md. Where a resync could not read its source, a copy holds garbage that only the
//     bad-block log hides, so that log is kept whenever metadata is rewritten. The one exception is the coordinator's
//     data path, which has a permit to read images from its own disk while that leg is in sync and covered, its gate
//     works, and no member has bad blocks. Garbage reaches a leg only after its copy's drop (rule 16). The
//     permit is revoked before a drop of the copy is recorded, and so by rules 2 and 3 before a write can skip it. It
//     also ends with the term and before the copy server closes. A read counts only if the permit has outlasted it.
//     Otherwise, and after an error or 1.5 s, it is repeated through md, never in a buffer that the disk still holds.
//
// # A rule of the gates for lost sectors
//
//  16. LogBeforeAnswer: md takes a rewritten range off its bad-block log, but acknowledges the write before it stores
//     the log. So the gates store the logs in md's place. A gate answers a write to a leg that may be current only when
//     the stored log no longer lists it, and leaves the range out of md's later versions until a read fails there
//     again. Garbage must therefore never reach such a leg. A resync writes garbage where it can read no copy, to all
//     legs but one. So a write to sectors whose reads have failed waits until it has also arrived at the other legs
//     that failed. If it does not, the term ends, and the next resync skips those sectors, which md has logged by then.
//
// # Files
//
//	machine/    the decisions of rules 2, 3, 4, 5, 7 and 16, without goroutines, clocks or I/O
//	array.go    what the coordinator calls, and the ticks
//	gate.go     the machine's outputs: sessions, the record, and md's state
//	leg.go      the socket and the buffers of an nbd device
//	metadata.go what the machine needs of a copy's metadata, and the bad-block log that it stores
//	status.go   the gates' state, for alerts
package gate
