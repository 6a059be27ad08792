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
//   - mirror_*.go: creation, copies, growth, state and eject of a mirrored volume
//
// How a volume keeps its ID is explained in appliance/docs/development/volumes.md.
package volumeops
