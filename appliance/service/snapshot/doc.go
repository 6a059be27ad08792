// Package snapshot takes, compares, reverts and deletes snapshots of images, and runs the hooks that
// keep applications still meanwhile. Package backup builds on it.
//   - service.go, names.go: `lunarctl snapshot`, and the names that a snapshot may have
//   - hooks.go, hooks_peer.go: the hooks around a snapshot, on this node and on others
//
// # Snapshots that stay unfinished
//
// A snapshot that could not be finished is discarded by a repair, `volume add` or `volume replace`. An eject leaves
// snapshots unfinished if the volume is offline, unmountable or without a coordinator for 15 s.
//
// # The costs of the formats
//
// Reflink snapshots are read directly, and their cost grows with the extent count. Copy-before-write snapshots are read
// through the coordinator, and their cost grows with the changes.
package snapshot
