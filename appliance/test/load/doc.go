// Package load is a verifying iSCSI initiator for tests. Its writers remember what was acknowledged
// and read it back through other nodes. A [LatencyLog] records how long commands took.
//
// A [Session] runs one command at a time. A [Disk] resends a command whose path is lost,
// or that gets a unit attention, BUSY or TASK SET FULL; any other failure is an I/O error. A
// [ClusterLoad] runs [BlockWriter] and [HoleWriter] through all nodes. [ChainWriters] test
// point-in-time copies, [LockRenewer] COMPARE AND WRITE, and [MetadataLoad] changes of images.
// A [Ledger] finds the acknowledged writes on the disks of a mirror.
package load
