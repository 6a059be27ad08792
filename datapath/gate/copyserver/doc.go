// Package copyserver gives one session at a time access to a copy's disk. It keeps rules 1 and 6 of package gate.
//
// # Invariants
//
//   - A write completes only when it is durable. It is direct I/O with RWF_DSYNC, which Linux turns into FUA, or into a
//     write and a flush on a disk without FUA.
//   - A session is admitted only after the database has confirmed it, and all I/O of the previous session has ended.
//     Otherwise a write that a hung disk held could overwrite one that the new session has acknowledged.
//   - That includes the I/O of a killed process. All I/O goes through the file that claims the disk, and the kernel
//     closes that file only after its last request. Until then, Open fails with ErrClaimed.
//   - A session reads only durable data, because the disk's cache is flushed at its admission. Otherwise it could read
//     a write that was interrupted before its flush, and a power cut could take that data back.
//   - Copies share no thread, queue or lock, so a hung disk delays no other copy.
//
// A server never reopens its disk. If the disk disappears, requests fail, and the caller closes the server and opens
// another one when the disk has returned, under any name.
//
// # Files
//
//	fence.go      the decisions of rule 6, without goroutines
//	server.go     admission and closing
//	session.go    the session in this process
//	executor.go   requests on the ring's thread
//	disk.go       the claim and the geometry
package copyserver
