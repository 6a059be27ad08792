// Package volumeops answers `lunarctl volume`, except move (package failover) and repair (package
// repair).
//   - service.go: list, show, rename and eject; describe fills a volume's fields
//   - node_states.go: the row of each node in `volume show`
//   - add.go: add, and the refusal of copies
//   - grow.go: grow, once all nodes see the larger LUN
//   - autogrow.go, space.go, allocation_unit.go: automatic growth; overcommitment; the unit of first writes
//   - auto_defragment.go: the setting and the status of background defragmentation
//   - snapshot_format.go, snapshot_convert.go: the format of new snapshots; conversion to plain files
//   - online.go, redirect.go: online, offline and redirect
//   - mirror_*.go: creation, copies, state and eject of a mirrored volume
//
// # Volume identity
//
// Backups, schedules, tokens and LUNs refer to a volume's ID, so the ID stays with the file system. Each mount stores
// the ID and the UUID in trusted.lunar.volume. `volume add` reads the attribute through a mount that writes nothing, or
// with debugfs from an unclean ext4, and so needs no fencing. Both methods miss what is only in the log, so a new
// volume's ID is derived from its UUID. A disk gets another ID if its own ID is in use, or if the disk has been
// replaced.
//
// An ID can thus return, even on another disk, while a node that was cut off still has the old disk open. These rules
// keep that node from using the old disk:
//
//   - The database keeps the last epoch of an ejected volume. A volume that returns or is replaced skips an epoch.
//   - In a new incarnation or after such a gap, a node reads the record before it mounts or follows, and refuses if it
//     has opened an earlier disk.
//   - No term can be won while a volume is being ejected or replaced, and the new disk is recorded only while there is
//     no term.
//   - Restoring the database also raises the epochs of ejected volumes. A volume that the database does not know starts
//     beyond the epoch on its disk.
//
// A volume also carries a copy of its setup (setup.Carrier), whose hash is first recorded in the database. A copy with
// another hash comes from another cluster or from a lost state of this cluster, and anybody may have written it. It
// therefore sets only auto-grow, the allocation unit and limits, and revokes tokens that are limited to volumes.
// Exemptions from backups are only logged, and everything else needs approval. A token counts as revoked if the volume
// has had it and the token no longer exists.
//
// # Growth
//
// Nodes look for a larger LUN every minute, and retry failed automatic growth within 5 minutes. A node that sees the
// old size blocks growth, as does a check or repair. A node that was down during the growth redirects its I/O and
// cannot coordinate until it sees the new size.
package volumeops
