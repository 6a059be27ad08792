// Package mounted is what all parts of the coordinator work on: the files of a mounted volume in one term, and the lock
// of its namespace. It knows nothing of open images.
//
//   - volume.go: the tree of images, the snapshots and their chains
//   - changes.go: how a change of the namespace is made and retried
//   - seals.go: changes of an inode that snapshots depend on
//   - extents.go, steps.go: walks over the extents of whole files; the progress of long work
//
// Its invariants:
//
//   - Once: the tries of a change run one after the other, and a retry recognizes the work of an earlier try.
//   - The core and all parts share NamesMu. Images are opened under it, so a closed image stays closed while it is
//     held, and can be changed without a recall.
//   - A change waits for the barrier before it takes NamesMu, so that nodes can attach meanwhile.
//   - Work that grows with an image releases NamesMu (WithoutNames). A change that has only waited starts anew
//     (RepeatAfter).
package mounted
