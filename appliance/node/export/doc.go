// Package export serves images to initiators: targets, LUNs, access rules and SCSI reservations.
// The protocol itself is in packages iscsi and iscsi/scsi.
//   - service.go, access.go, disk_id.go: `lunarctl target`, CHAP, and the identity of a disk
//   - attach.go, attach_sync.go, portals.go: a target per image, for plugins and drivers
//   - table.go, units.go, reconcile.go: what this node serves now, and following the database
//   - lineage.go: the former units of a disk, whose stalled writes a reset has to await
//   - alua.go: which paths initiators are to use, and when they are sent to other nodes
//   - site_rules.go: how the paths to a replicated disk rank against those of the other site
//   - reservations.go: persistent reservations, shared by all nodes
//   - acknowledge.go, other_nodes.go: how far this node has followed a record, and the wait for the others
//   - announce.go, renew.go: the acknowledgements of many units, at startup and after a lost session
//   - record_space.go, record_rate.go, record_form.go: the size, rate and form of these records
//   - resets.go: resets and CLEAR TASK SET, which reach all nodes in the record of the reservations
//   - move.go: a unit whose image moves to another volume
//   - mappings.go: refusals to change an image that a LUN maps
//   - directory.go: the units that EXTENDED COPY may reach
//   - sessions.go, logins.go, stats.go: sessions, refused logins, and numbers for the metrics
package export
