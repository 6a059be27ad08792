// Package protocol defines the protocol between a volume's coordinator and the nodes that hold
// layouts: its interfaces, its messages, and both sides' state machines, which have no goroutines,
// clocks or I/O. Packages coordinator and volume drive them. A seeded simulation in the tests runs
// the same code and checks the invariants by name.
//
// A holder is a node that has an image open. A local holder is in the coordinator's process and
// uses the image's file; a remote holder accesses the device's sectors.
//
//   - Coordinator lists the calls of a node, and Holder those of the coordinator.
//   - RangeTable is the coordinator's side of one image. It orders operations by byte range, and
//     lets a change run once every holder has returned the range.
//   - Term is the coordinator's record of nodes and processes, with the barrier that delays changes
//     until every node has left the older epochs.
//   - Uncloned holds the ranges that a snapshot in progress has yet to share.
//   - Slots and DoneKeys record calls that must take effect once, for their retries.
//   - LockTable and OwnLocks are the coordinator's and a node's side of file locks.
//   - View is a holder's side of one image: an immutable value that lanes read without a lock.
//   - HeldDelegations is a holder's record of the extents that it may cache by their addresses.
//   - PendingSet tracks one lane's I/O in flight, so that a recalled range can be drained.
//   - StallTable and WriteGate are the coordinator's and a node's side of stalled writes. StallTimer, which has a
//     clock, schedules the search for them.
//
// Callers serialise access to all mutable types: Term and the locks under a mutex of the volume,
// RangeTable and updates of the View under one of the image, PendingSet on its lane's thread.
package protocol
