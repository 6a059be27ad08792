// Package backup copies the state of images at one instant to another place, and restores it.
//   - service.go, backup.go: `lunarctl backup`, and the life of one backup
//   - backup_hold.go, backup_coordinator.go: its record in the cluster, its calls to the
//     coordinator
//   - run.go, run_point.go, restore.go: backups that Lunar writes itself, through package archive
//   - delete.go, cleanup.go: deleting and pruning those; owner.go: which cluster may
//   - backup_nbd.go, backup_changes.go, backup_tls.go: serving it, with its changed blocks
//   - mappings.go, mapped_*.go, pins.go: a restore point as a temporary LUN, and keeping a point
//   - backup_sweep.go: removing what an interrupted backup left
//
// A run reports success only if everything that it was asked to save can be restored. The design is in
// appliance/docs/development/backups.md.
package backup
