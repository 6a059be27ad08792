// Package convert turns the DRBD copies of a mirror of release 0.8 into md copies, in place. It changes only metadata,
// and needs neither DRBD's module nor its tools. No copy may be attached to DRBD meanwhile.
//
// Each node calls Inspect for its disk. Any node then calls Decide with the results, and stores the new record while
// the volume has no coordinator. From then on, each node calls Copy when its copy is Due. md must not use a copy for
// which records.Mirror.PendingCopy has an entry.
//
//   - inspect.go finds a copy's metadata, in whatever state an interruption has left it.
//   - decide.go chooses the source, and copy.go converts one disk.
//
// # Rules
//
//  1. NotOnTheRecordsWord: in 0.8, a copy that the record names may lack acknowledged writes. It becomes the source
//     by itself only if the record names no other copy, and its superblock agrees. Otherwise both copies are needed.
//  2. NoGuess: if the generations contradict the record, or leave the choice open, an administrator chooses.
//  3. EqualOnlyIfClean: the resync is skipped only if both copies were stopped in order, in one generation and with
//     clean bitmaps. If both were stopped in order and the source went on alone, md's bitmap takes over DRBD's. Any
//     other copy becomes a spare, which md fills completely.
//  4. RecordBeforeDisk: the decision is stored before any disk changes, so every node resumes the same conversion.
//  5. RetireFirst: md's metadata overwrites DRBD's activity log, so DRBD's superblock is retired first. It still
//     identifies the disk and its generation, even to a restored database.
//  6. FormatOnce: md's metadata is written only while the retired superblock exists, and that is erased before md may
//     use the copy. A restored database could otherwise reset the event count and the bad-block log of a copy in use.
//  7. SpareLast: a stale copy is converted only while a converted copy works and is current. Until then, an
//     administrator can choose it.
//
// A node of release 0.8 may return later. It cannot attach a disk with a retired superblock. It serves from any other
// disk only after it has rewritten the record without the new fields, which cancels the decision. Repair restores those
// fields if the current copy has been converted.
//
// Rule 1 cannot recover what 0.8 has already lost. If the primary's disk failed just before a power cut, and its peer
// had not heard of it, the superblocks are those of a plain power cut. The primary's copy then wins, as with DRBD.
//
// Rule 3 has a price. A sector that the source cannot read is destroyed on the spare too, although after a crash DRBD
// would have copied only the extents of its activity log.
package convert
