// Package snapshot runs the lifecycle of a volume's snapshots, in both formats. Package reflink fills the files of
// reflink snapshots, package chain keeps copy-before-write snapshots, and package catalog names both.
//
//   - manager.go: the state, and what it needs of the open images
//   - create.go, points.go, quiesce.go: taking a snapshot of several images at one instant
//   - finish.go, inherit.go: snapshots that are answered before they have all blocks, also from earlier terms
//   - list.go, changes.go: listing, deleting, cloning, reverting and adopting
//   - convert.go: turning copy-before-write snapshots into plain files
//
// Its invariants:
//
//   - No image resumes before all images of the snapshot have been recalled. That is the instant.
//   - A snapshot is durable when it is answered, and absent after an error. From its answer on, it outranks the writes
//     to its images.
//   - An unfinished snapshot enters and leaves its set only under NamesMu, and is taken over before any image is
//     opened.
//   - A revert fails if a holder has opened the image meanwhile.
//
// The design is in appliance/docs/development/snapshots.md.
package snapshot
