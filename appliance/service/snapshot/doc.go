// Package snapshot takes, compares, reverts and deletes snapshots of images, and runs the hooks that
// keep applications still meanwhile. Package backup builds on it.
//   - service.go, names.go: `lunarctl snapshot`, and the names that a snapshot may have
//   - hooks.go, hooks_peer.go: the hooks around a snapshot, on this node and on others
//
// The design is in appliance/docs/development/snapshots.md.
package snapshot
