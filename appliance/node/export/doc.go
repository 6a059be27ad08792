// Package export serves images to initiators: targets, LUNs, access rules and SCSI reservations.
// The protocol itself is in packages iscsi and iscsi/scsi.
//   - service.go, access.go, disk_id.go: `lunarctl target`, CHAP, and the identity of a disk
//   - attach.go, attach_sync.go, portals.go: a target per image, for plugins and drivers
//   - hosts.go, host_rules.go: hosts and host groups, each with a target
//   - table.go, units.go, reconcile.go: what this node serves now, and following the database
//   - lineage.go: the former units of a disk, whose stalled writes a reset has to await
//   - alua.go: which paths initiators are to use, and when they are sent to other nodes
//   - site_rules.go: how the paths to a replicated disk rank against those of the other site
//   - reservations.go: persistent reservations, shared by all nodes
//   - acknowledge.go, other_nodes.go: how far this node has followed a record, and the wait for the others
//   - announce.go, renew.go: the acknowledgements of many units, at startup and after a lost session
//   - record_space.go, record_rate.go: the size and rate of these records
//   - resets.go: resets and CLEAR TASK SET, which reach all nodes in the record of the reservations
//   - temporary.go: the read-only target of a mapped backup
//   - move.go: a unit whose image moves to another volume
//   - mappings.go: refusals to change an image that a LUN maps
//   - directory.go: the units that EXTENDED COPY may reach
//   - sessions.go, logins.go, stats.go: sessions, refused logins, and numbers for the metrics
//
// These invariants make the nodes behave like one SCSI device:
//
//   - A change of a unit's reservations is answered only when it is in force on every node that serves the unit. A
//     node publishes its acknowledgement before it reads the record, so it either reads a change or is awaited.
//   - OneTaskSet: a reset completes only when no node can execute a command that it received earlier.
//   - A node that returns applies the targets and the reservation records before it resumes I/O.
//   - A detach completes only when every present node has ended the host's sessions and their commands.
//   - Everything that hosts can store in the database is bounded in size and rate.
//
// The design is in appliance/docs/development/exports.md.
package export
