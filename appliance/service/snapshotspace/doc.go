// Package snapshotspace tells what the snapshots of a volume hold together, and whose each is. The
// volume's coordinator answers, since only it can read the extents.
//
// The space is counted as the disk blocks that a snapshot has and no image has. A sum of each snapshot's exclusive
// bytes would miss the blocks that two snapshots share. A snapshot's owner follows from its name, so no record can
// disagree.
//
// # Measurements
//
// A node measures one volume at a time; Ctrl-C, canceling the job or a coordinator change ends the measurement. Results
// last until the coordinator changes, and the volume's total until a measured snapshot is deleted. Above 65,536
// extents, blocks shared by copy offload may be overcounted.
//
// `snapshot delete` without --force waits for deleted files that are still being freed, and fails after a minute
// without progress.
package snapshotspace
