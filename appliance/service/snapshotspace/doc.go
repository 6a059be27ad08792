// Package snapshotspace tells what the snapshots of a volume hold together, and whose each is. The
// volume's coordinator answers, since only it can read the extents.
package snapshotspace
