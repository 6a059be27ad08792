// Package defrag reduces the number of an image's extents while it is in use, on request and in the background.
//
//   - job.go, crowded.go: moving ranges to the blocks of a donor file; regions with shared or unwritten blocks
//   - auto.go: which image is defragmented in the background, and when
//   - pass.go, plan.go: one pass over an image, and the ranges that it rewrites
//   - host.go: what it needs of the open images
//
// Its invariants:
//
//   - Blocks move only within Image.Change, so the core recalls them first and commits afterwards.
//   - No content is derived from an extent map. A crash leaves each piece either moved or not.
//   - A background pass never makes another operation fail: whatever an open image would refuse ends it first (Yield).
//
// The design is in appliance/docs/development/large-images.md.
package defrag
