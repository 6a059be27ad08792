// Package mirror keeps a volume on the local disks of two nodes, which DRBD mirrors synchronously.
//
// Every node opens the volume's front, a device-mapper device with one identity. On the coordinator, which is DRBD's
// primary, the front leads to DRBD. Elsewhere it fails all I/O, so the node redirects and cannot read a stale block.
//
//   - rules.go has the decisions as pure functions, and protocol.go the order of the steps.
//   - keeper.go runs the protocol for one volume, and disk.go finds and attaches its disk.
//   - host.go holds the keepers of a node, and answers the kernel's helper.
//   - create.go turns a disk into a copy, and eject.go releases it after an eject.
//   - report.go publishes the state of a copy, and tasks.go verifies, limits and grows it.
//
// The design is in appliance/docs/development/mirrors.md.
//
// # The rules
//
// records.Mirror names the current copies: those with every acknowledged write. DRBD's own opinion is not enough,
// because a copy that was cut off from the primary still calls itself up to date.
//
//  1. OnlyCurrent: only a node with a current copy wins a term (package elections).
//  2. RecordBeforeAlone: a primary that loses its peer stays frozen until it has removed the peer from the record, on
//     condition of its term.
//  3. CutBeforePromote: unless its peer is a connected secondary, a successor disconnects, checks its disk again and
//     removes the peer from the record. The old primary can then finish no write. That node could still read, so the
//     successor first waits for its lease (package failover).
//  4. AddAfterSync: the coordinator adds a copy only at the revision that it read before it saw both copies connected
//     and up to date. Rule 2 always writes the record, so a late addition fails.
//  5. RestartedWaits: a copy that was attached anew serves alone only if it is the only current copy. DRBD does not
//     freeze when the peer's disk fails, and a flush does not wait for the peer's disk. So such a copy may lack writes
//     although the record names it.
//  6. ThawAfterDeath: thawing reports frozen writes as done, although the peer lacks them. Only the guard thaws, after
//     it has killed lunard, or lunard while it has neither a mount nor I/O to acknowledge. A primary that has
//     followed rule 2 may thaw as well.
//  7. StaleYields: a thaw causes a split brain. The copy that is not current discards its changes.
//  8. RestoredKnowsNothing: after a restore of the database, or when ejected disks are added again, no copy counts as
//     current until both have met and DRBD has compared them. Nothing is discarded. The same holds when the disk of the
//     only current copy fails between a handshake and rule 4. The link's secret changes in the same write of the
//     record. A copy that has already begun to follow rule 7 then fails the handshake with a peer that has read it.
//  9. NoBareCopy: a copy's disk shows the volume's file system, but is never taken for a volume (package device).
//  10. ThawBeforeConnect: a primary that has lost its peer does not connect again until it has been thawed. DRBD's thaw
//     by a handshake bypasses rule 2, and can crash the kernel. Package drbd prevents DRBD's own attempts.
package mirror
