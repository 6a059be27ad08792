// Package gateproc runs a node's gates and copy servers in a process of their own, and is lunard's client for it. They
// cannot run in lunard, because a process that dies while it waits for its own nbd device cannot exit.
//
// # Invariants
//
//   - The process does no I/O on a leg or an array. It opens an array only to fail the leg of a dropped copy, and no
//     gate waits long for that. Its memory is locked, and its threads are I/O flushers, so their allocations start no
//     writeback. [Report] says what the kernel has refused of this.
//   - It never waits for its log. It waits for lunard only to write the record or to admit a session.
//   - It is killed when lunard ends, even while it is stopped. Its legs then stall until [TearDown].
//   - Sessions between nodes use mutual TLS 1.3. Both sides check that the other is a node of the cluster and has not
//     been evicted, and the dialer checks the name. An eviction also ends the existing sessions.
//   - A call returns when its context ends, even if the other side is stopped. It may still take effect, but the
//     changes of an array's gates keep their order.
//
// A node listens and dials at the cluster addresses, which netft routes over a working network. So a session survives
// the loss of a network if the route moves within the gate's timeout.
//
// A leg costs 16 MiB of locked memory, and a session from another node 8 MiB.
//
// A drop needs lunard and the database, which lack these protections. The kernel's default limits on dirty pages
// leave them room. Without those limits they can wait for memory that only the held writes would free, and the volume
// stalls until [TearDown]. Its caller must therefore be locked in memory too.
//
// # Files
//
//	start.go, array.go, copy.go   lunard's side
//	teardown.go                   the end of all terms under rule 7 of package gate
//	control.go, message.go        calls in both directions
//	main.go, protect.go           the start of the process
//	server.go, served_array.go    its copy servers and arrays
//	network.go, identity.go       sessions between nodes
package gateproc
