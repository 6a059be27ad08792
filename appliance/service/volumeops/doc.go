// Package volumeops answers `lunarctl volume`, except move (package failover) and repair (package
// repair).
//   - service.go: list, show, rename and eject; describe fills a volume's fields
//   - node_states.go: the row of each node in `volume show`
//   - add.go: add, and the refusal of copies
//   - grow.go: grow, once all nodes see the larger LUN
//   - settings.go, fencing.go: changes of the settings of package volumesetting; checks of the fencing method
//   - autogrow.go, space.go: automatic growth; overcommitment
//   - auto_defragment.go: the status of background defragmentation
//   - snapshot_convert.go: conversion of snapshots to plain files
//   - online.go, redirect.go: online, offline and redirect
//   - mirror_*.go: creation, copies, growth, state and eject of a mirrored volume
//
// How a volume keeps its ID is explained in appliance/docs/development/volumes.md.
package volumeops
