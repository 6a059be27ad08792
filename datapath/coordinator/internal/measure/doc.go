// Package measure finds out how much space snapshots hold.
//
//   - meter.go: the calls, the budget of a quick measurement, and the last result
//   - scan.go: the blocks that snapshots have and no image has
//   - exclusive.go: whether deleting a snapshot would free anything
//
// Its invariants:
//
//   - Lists and the status read only a bounded number of extents, and wait for no extent map.
//   - The memory of a measurement does not grow with the extents.
//   - It holds neither NamesMu nor a range of an image, so a result is of no single instant.
package measure
