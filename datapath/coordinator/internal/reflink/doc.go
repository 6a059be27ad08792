// Package reflink clones files while they are in use.
//
// XFS clones a file with one transaction per extent and locks it throughout, which takes seconds if it is fragmented.
// So an image is held only to mark its layout as shared. From that instant every write needs the coordinator, which
// clones the range first. The rest is cloned in short steps, while I/O and changes of the namespace continue.
//
//   - clone.go, steps.go: one clone, and the size of its steps
//   - registry.go: the clones in progress, by source and target
//   - pledge.go: what lets the next coordinator finish a snapshot's clone
//
// Its invariants:
//
//   - CloneBeforeChange: a clone gets a range before the source changes there. The caller asks before each change
//     (Preserve), and grants no write access while IsCloned.
//   - TargetTells: a successor sees in a snapshot's file what it still lacks.
//   - NoFalseHole: a range is skipped only after the kernel has confirmed that it has no data.
//
// All clones of one source share a lock, which a batch of writes to that source takes too.
//
// The design is in appliance/docs/development/snapshots.md.
package reflink
