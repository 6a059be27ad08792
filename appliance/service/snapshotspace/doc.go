// Package snapshotspace tells what the snapshots of a volume hold together, and whose each is. The
// volume's coordinator answers, since only it can read the extents.
//
// The space is counted as the disk blocks that a snapshot has and no image has. A sum of each snapshot's exclusive
// bytes would miss the blocks that two snapshots share. A snapshot's owner follows from its name, so no record can
// disagree.
package snapshotspace
