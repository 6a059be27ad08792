// Package cleanup frees the space of deleted snapshots and files in the background.
//
//   - chains.go: the layers that no snapshot needs any more
//   - trash.go: deleted files, whose extents take long to free
//   - sharing.go: the open images that have their blocks to themselves again afterwards
//
// Its invariants:
//
//   - RecallBeforeChange: nothing is freed before the barrier has passed.
//   - Each kind of work runs on one goroutine at a time, and what has failed is tried again.
package cleanup
