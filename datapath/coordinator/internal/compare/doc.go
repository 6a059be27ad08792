// Package compare tells what a version of an image contains, and how two versions differ. A version is an image, or an
// image of a snapshot of either format. Backups, replicas and moves copy by its results.
//
//   - compare.go: the calls, and the walk over two versions
//   - cursor.go, guide.go: the extents of one version; the ranges in which the versions of one chain may differ
//   - result.go, limit.go: the result, and the bound of its memory
//   - unusable_base.go: which errors justify a copy without the base
//   - sample.go, find_data.go: samples of a version's blocks; a search for data that trusts no extent map
//
// Its invariants:
//
//   - NoFalseHole: each hole of a version that cannot change is confirmed before it is reported.
//   - A version stays open while it is read, so no other file can get its blocks.
//   - It holds neither NamesMu nor a range of an image, so hosts never wait for a comparison.
//   - While it waits for memory, it holds no memory, no slot and no version.
package compare
